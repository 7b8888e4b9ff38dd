//! CEL expressions in the API server's authentication and authorization configuration: JWT claim mappings, user
//! validation rules and webhook match conditions.
//!
//! Source: Kubernetes API reference, `AuthenticationConfiguration` and `AuthorizationConfiguration` of
//! apiserver.config.k8s.io/v1.

use crate::cel::{Program, Scope, Type, UNITS, Untyped, compile_typed, from_json, to_json};
use skiff_json::Value;

skiff_types::message_error! {
    /// A CEL expression that does not compile, or whose evaluation failed.
    ExpressionError
}

/// The input variable of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpressionInput {
    /// `claims`: a token's claims.
    Claims,
    /// `user`: the UserInfo derived from a token.
    User,
    /// `request`: the spec of a SubjectAccessReview.
    Access,
}

/// The required result type of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultType {
    Bool,
    String,
    /// A string, a list of strings, or null.
    Strings,
}

/// A compiled, reusable expression.
#[derive(Debug)]
pub struct Expression {
    text: String,
    program: Program,
    input_kind: ExpressionInput,
}

impl ExpressionInput {
    fn name(self) -> &'static str {
        match self {
            ExpressionInput::Claims => "claims",
            ExpressionInput::User => "user",
            ExpressionInput::Access => "request",
        }
    }

    fn kind<'s>(self) -> Type<'s> {
        let user = |name: &'static str| {
            let extra = Type::map(Type::list(Type::String));
            vec![(name, Type::String), ("uid", Type::String), ("groups", Type::list(Type::String)), ("extra", extra)]
        };
        match self {
            ExpressionInput::Claims => Type::map(Type::Dyn),
            ExpressionInput::User => Type::object("kubernetes.UserInfo", user("username")),
            ExpressionInput::Access => {
                let texts = |names: &[&'static str]| names.iter().map(|name| (*name, Type::String)).collect::<Vec<_>>();
                let mut resource = texts(&["namespace", "verb", "group", "version", "resource", "subresource", "name"]);
                resource.extend([("fieldSelector", Type::Dyn), ("labelSelector", Type::Dyn)]);
                let mut fields = user("user");
                fields.push(("resourceAttributes", Type::object("kubernetes.ResourceAttributes", resource)));
                let path = Type::object("kubernetes.NonResourceAttributes", texts(&["path", "verb"]));
                fields.push(("nonResourceAttributes", path));
                Type::object("kubernetes.SubjectAccessReviewSpec", fields)
            }
        }
    }
}

impl ResultType {
    /// The error for an expression of the wrong type.
    fn mismatch(self, actual: &Type<'_>) -> Option<String> {
        let (is_match, expected) = match (self, actual) {
            (_, Type::Dyn) => (true, ""),
            (ResultType::Bool, actual) => (*actual == Type::Bool, "bool"),
            (ResultType::String, actual) => (*actual == Type::String, "string"),
            (ResultType::Strings, Type::String | Type::Null) => (true, ""),
            (ResultType::Strings, Type::List(item)) => {
                (matches!(**item, Type::String | Type::Dyn | Type::Null), "list(string)")
            }
            (ResultType::Strings, _) => (false, "string or list(string)"),
        };
        (!is_match).then(|| format!("must evaluate to {expected} but got {actual}"))
    }
}

impl Expression {
    /// Compiles an expression.
    ///
    /// # Errors
    /// The compilation error.
    pub fn compile(
        text: &str,
        input_kind: ExpressionInput,
        result_type: ResultType,
    ) -> Result<Expression, ExpressionError> {
        let declarations = vec![(input_kind.name().to_owned(), input_kind.kind())];
        let (program, actual_type) =
            compile_typed(text, &declarations).map_err(|reason| format!("compilation failed: {reason}"))?;
        match result_type.mismatch(&actual_type) {
            Some(reason) => Err(reason.into()),
            None => Ok(Expression { text: text.to_owned(), program, input_kind }),
        }
    }

    /// Evaluates the expression.
    ///
    /// # Errors
    /// Evaluation fails or exceeds the cost limit. The message includes the expression.
    pub fn value(&self, input: &Value) -> Result<Value, ExpressionError> {
        let mut scope = Scope::new(UNITS);
        scope.set(self.input_kind.name(), from_json(input, &Untyped));
        let value = self.program.evaluate(&scope, |value| to_json(value));
        Ok(value.map_err(|reason| format!("expression '{}' resulted in error: {reason}", self.text))?)
    }

    /// Whether the expression references this claim by name.
    pub fn uses_claim(&self, claim: &str) -> bool {
        let ends_word =
            |rest: &str| !rest.starts_with(|character: char| character.is_ascii_alphanumeric() || character == '_');
        ["claims.", "claims.?"].iter().any(|prefix| {
            let name = format!("{prefix}{claim}");
            self.text.match_indices(&name).any(|(index, _)| ends_word(&self.text[index + name.len()..]))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn evaluates_expressions() {
        let claims =
            json!({"sub": "ann", "roles": ["a", "b"], "email": "ann@example.com", "deep": {"x": 1}, "none": null});
        let check = |text: &str, result_type: ResultType, expected: Result<Value, &str>| {
            let found = Expression::compile(text, ExpressionInput::Claims, result_type)
                .and_then(|expression| expression.value(&claims));
            match expected {
                Ok(value) => assert_eq!(found, Ok(value), "{text}"),
                Err(part) => assert!(found.as_ref().is_err_and(|reason| reason.0.contains(part)), "{text}: {found:?}"),
            }
        };

        check("'x:' + claims.sub", ResultType::String, Ok(json!("x:ann")));
        check("claims.roles.map(r, 'team-' + r)", ResultType::Strings, Ok(json!(["team-a", "team-b"])));
        check("claims.?none.orValue('')", ResultType::Strings, Ok(Value::Null));
        check("claims.?email_verified.orValue(true) == true", ResultType::Bool, Ok(json!(true)));
        check("claims.deep.x == 1 && !has(claims.gone)", ResultType::Bool, Ok(json!(true)));
        check("claims.gone", ResultType::String, Err("no such key: gone"));
        check("1 + 1", ResultType::String, Err("must evaluate to string but got int"));
        check("user.username", ResultType::String, Err("undeclared reference to 'user'"));
        check("claims.sub +", ResultType::String, Err("compilation failed"));
    }

    #[test]
    fn users_and_requests_have_their_fields() {
        let check = |input_kind: ExpressionInput, text: &str, input: Value, expected: Option<bool>| {
            let found =
                Expression::compile(text, input_kind, ResultType::Bool).and_then(|expression| expression.value(&input));
            assert_eq!(found.ok(), expected.map(Value::Bool), "{text}");
        };

        let user = json!({"username": "system:x", "uid": "", "groups": [], "extra": {}});
        check(ExpressionInput::User, "!user.username.startsWith('system:')", user.clone(), Some(false));
        check(ExpressionInput::User, "user.groups.all(g, !g.startsWith('system:'))", user.clone(), Some(true));
        check(ExpressionInput::User, "user.name == ''", user, None);

        let request =
            json!({"user": "ann", "groups": ["devs"], "resourceAttributes": {"namespace": "shop", "verb": "get"}});
        let text = "has(request.resourceAttributes) && request.resourceAttributes.namespace == 'shop' && 'devs' in request.groups";
        check(ExpressionInput::Access, text, request.clone(), Some(true));
        check(ExpressionInput::Access, "has(request.nonResourceAttributes)", request, Some(false));
    }

    #[test]
    fn detects_referenced_claims() {
        for (text, claim, expected) in [
            ("claims.email", "email", true),
            ("claims.?email.orValue('')", "email", true),
            ("claims.email_verified ? claims.sub : ''", "email", false),
            ("claims.email_verified ? claims.sub : ''", "email_verified", true),
        ] {
            let expression = Expression::compile(text, ExpressionInput::Claims, ResultType::Strings).unwrap();
            assert_eq!(expression.uses_claim(claim), expected, "{text}");
        }
    }
}
