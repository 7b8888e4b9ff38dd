//! Expressions in a server's own configuration: what the claims of a token come to, which users are let in, which requests a webhook is asked about.
//!
//! Source: Kubernetes API reference, `AuthenticationConfiguration` and `AuthorizationConfiguration` of apiserver.config.k8s.io/v1.

use crate::cel::{Free, Program, Scope, Type, UNITS, of_json, to_json, typed};
use serde_json::Value;

skiff_types::message_error! {
    /// A CEL expression that does not compile, or whose evaluation failed.
    ExpressionError
}

/// What an expression looks at, which decides by which name it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// `claims`: those of a token.
    Claims,
    /// `user`: the UserInfo that a token comes to.
    User,
    /// `request`: the spec of a SubjectAccessReview.
    Access,
}

/// What an expression must come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gives {
    Bool,
    Text,
    /// A text, a list of texts, or nothing.
    Texts,
}

/// An expression that was read, and can be asked again and again.
#[derive(Debug)]
pub struct Expression {
    text: String,
    program: Program,
    over: Over,
}

impl Over {
    fn name(self) -> &'static str {
        match self {
            Over::Claims => "claims",
            Over::User => "user",
            Over::Access => "request",
        }
    }

    fn kind<'s>(self) -> Type<'s> {
        let user = |name: &'static str| {
            let extra = Type::map(Type::list(Type::String));
            vec![(name, Type::String), ("uid", Type::String), ("groups", Type::list(Type::String)), ("extra", extra)]
        };
        match self {
            Over::Claims => Type::map(Type::Dyn),
            Over::User => Type::object("kubernetes.UserInfo", user("username")),
            Over::Access => {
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

impl Gives {
    /// What is said of an expression of another type.
    fn refuses(self, found: &Type<'_>) -> Option<String> {
        let (is_right, wanted) = match (self, found) {
            (_, Type::Dyn) => (true, ""),
            (Gives::Bool, found) => (*found == Type::Bool, "bool"),
            (Gives::Text, found) => (*found == Type::String, "string"),
            (Gives::Texts, Type::String | Type::Null) => (true, ""),
            (Gives::Texts, Type::List(item)) => {
                (matches!(**item, Type::String | Type::Dyn | Type::Null), "list(string)")
            }
            (Gives::Texts, _) => (false, "string or list(string)"),
        };
        (!is_right).then(|| format!("must evaluate to {wanted} but got {found}"))
    }
}

impl Expression {
    /// Reads an expression.
    ///
    /// # Errors
    /// What is wrong with it, in upstream's words.
    pub fn read(text: &str, over: Over, gives: Gives) -> Result<Expression, ExpressionError> {
        let names = vec![(over.name().to_owned(), over.kind())];
        let (program, found) = typed(text, &names).map_err(|why| format!("compilation failed: {why}"))?;
        match gives.refuses(&found) {
            Some(why) => Err(why.into()),
            None => Ok(Expression { text: text.to_owned(), program, over }),
        }
    }

    /// What it comes to for this input.
    ///
    /// # Errors
    /// With the expression: why it comes to nothing, or that it costs too much.
    pub fn value(&self, input: &Value) -> Result<Value, ExpressionError> {
        let mut scope = Scope::new(UNITS);
        scope.set(self.over.name(), of_json(input, &Free));
        let value = self.program.ask(&scope, |value| to_json(value));
        Ok(value.map_err(|why| format!("expression '{}' resulted in error: {why}", self.text))?)
    }

    /// Whether it looks at this claim by its name.
    pub fn uses_claim(&self, claim: &str) -> bool {
        let word = |rest: &str| !rest.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
        ["claims.", "claims.?"].iter().any(|before| {
            let name = format!("{before}{claim}");
            self.text.match_indices(&name).any(|(at, _)| word(&self.text[at + name.len()..]))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_expressions_come_to() {
        let claims =
            json!({"sub": "ann", "roles": ["a", "b"], "email": "ann@example.com", "deep": {"x": 1}, "none": null});
        let check = |text: &str, gives: Gives, expect: Result<Value, &str>| {
            let found = Expression::read(text, Over::Claims, gives).and_then(|read| read.value(&claims));
            match expect {
                Ok(value) => assert_eq!(found, Ok(value), "{text}"),
                Err(part) => assert!(found.as_ref().is_err_and(|why| why.0.contains(part)), "{text}: {found:?}"),
            }
        };
        check("'x:' + claims.sub", Gives::Text, Ok(json!("x:ann")));
        check("claims.roles.map(r, 'team-' + r)", Gives::Texts, Ok(json!(["team-a", "team-b"])));
        check("claims.?none.orValue('')", Gives::Texts, Ok(Value::Null));
        check("claims.?email_verified.orValue(true) == true", Gives::Bool, Ok(json!(true)));
        check("claims.deep.x == 1 && !has(claims.gone)", Gives::Bool, Ok(json!(true)));
        check("claims.gone", Gives::Text, Err("no such key: gone"));
        check("1 + 1", Gives::Text, Err("must evaluate to string but got int"));
        check("user.username", Gives::Text, Err("undeclared reference to 'user'"));
        check("claims.sub +", Gives::Text, Err("compilation failed"));
    }

    #[test]
    fn users_and_requests_have_their_fields() {
        let check = |over: Over, text: &str, input: Value, expect: Option<bool>| {
            let found = Expression::read(text, over, Gives::Bool).and_then(|read| read.value(&input));
            assert_eq!(found.ok(), expect.map(Value::Bool), "{text}");
        };
        let user = json!({"username": "system:x", "uid": "", "groups": [], "extra": {}});
        check(Over::User, "!user.username.startsWith('system:')", user.clone(), Some(false));
        check(Over::User, "user.groups.all(g, !g.startsWith('system:'))", user.clone(), Some(true));
        check(Over::User, "user.name == ''", user, None);
        let request =
            json!({"user": "ann", "groups": ["devs"], "resourceAttributes": {"namespace": "shop", "verb": "get"}});
        let text = "has(request.resourceAttributes) && request.resourceAttributes.namespace == 'shop' && 'devs' in request.groups";
        check(Over::Access, text, request.clone(), Some(true));
        check(Over::Access, "has(request.nonResourceAttributes)", request, Some(false));
    }

    #[test]
    fn claims_that_are_looked_at() {
        let check = |text: &str, claim: &str, expect: bool| {
            let read = Expression::read(text, Over::Claims, Gives::Texts).unwrap();
            assert_eq!(read.uses_claim(claim), expect, "{text}");
        };
        check("claims.email", "email", true);
        check("claims.?email.orValue('')", "email", true);
        check("claims.email_verified ? claims.sub : ''", "email", false);
        check("claims.email_verified ? claims.sub : ''", "email_verified", true);
    }
}
