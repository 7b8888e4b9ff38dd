//! Validates a JWT's claims and maps them to a user.

use super::config::{ClaimMappings, IssuerConfig, JwtAuthenticator, Mapping};
use crate::components::auth::user::{AUTHENTICATED, UserInfo};
use skiff_api::expression::{Expression, ExpressionInput, ResultType};
use skiff_api::field_error::FieldError;
use skiff_json::{Value, json};

/// Allowed clock skew for the `nbf` claim.
const CLOCK_SKEW_SECONDS: i64 = 300;

/// The compiled rules of one issuer.
#[derive(Debug, Default)]
pub struct ClaimRules {
    audiences: Vec<String>,
    username: Option<Source>,
    groups: Option<Source>,
    uid: Option<Source>,
    extra: Vec<(String, Expression)>,
    required: Vec<(String, String)>,
    claims: Vec<(Expression, String)>,
    users: Vec<(Expression, String)>,
}

/// The source of a user attribute.
#[derive(Debug)]
enum Source {
    Claim { name: String, prefix: String },
    Expression(Expression),
}

/// Compiles parts of a configuration and collects their errors.
struct RuleCompiler<'p> {
    problems: &'p mut Vec<FieldError>,
}

impl RuleCompiler<'_> {
    fn expression(
        &mut self,
        path: &str,
        text: &str,
        input: ExpressionInput,
        result_type: ResultType,
    ) -> Option<Expression> {
        let compiled = Expression::compile(text, input, result_type);
        compiled.map_err(|error| self.problems.push(FieldError::invalid(path, text, error))).ok()
    }

    /// `requires_prefix`: whether a mapping that specifies a claim must also specify a prefix.
    fn source(
        &mut self,
        path: &str,
        mapping: &Mapping,
        result_type: ResultType,
        requires_prefix: bool,
    ) -> Option<Source> {
        match (mapping.claim.as_str(), mapping.expression.as_str()) {
            ("", "") => None,
            ("", text) => {
                if mapping.prefix.is_some() {
                    self.problems.push(FieldError::forbidden(
                        format!("{path}.prefix"),
                        "applies only to a claim; put it into the expression instead",
                    ));
                }
                self.expression(&format!("{path}.expression"), text, ExpressionInput::Claims, result_type)
                    .map(Source::Expression)
            }
            (claim, "") => {
                if requires_prefix && mapping.prefix.is_none() {
                    let detail = "a claim needs a prefix; use \"\" for none";
                    self.problems.push(FieldError::required(format!("{path}.prefix"), detail));
                }
                Some(Source::Claim { name: claim.into(), prefix: mapping.prefix.clone().unwrap_or_default() })
            }
            _ => {
                self.problems.push(FieldError::invalid(path, "", "set claim or expression, not both"));
                None
            }
        }
    }

    fn mappings(&mut self, path: &str, mappings: &ClaimMappings, rules: &mut ClaimRules) {
        rules.username = self.source(&format!("{path}.username"), &mappings.username, ResultType::String, true);
        if mappings.username.claim.is_empty() && mappings.username.expression.is_empty() {
            self.problems.push(FieldError::required(format!("{path}.username"), "set claim or expression"));
        }
        rules.groups = self.source(&format!("{path}.groups"), &mappings.groups, ResultType::Strings, true);
        rules.uid = self.source(&format!("{path}.uid"), &mappings.uid, ResultType::String, false);

        for (index, extra) in mappings.extra.iter().enumerate() {
            let path = format!("{path}.extra[{index}]");
            let domain = extra.key.split_once('/').map_or("", |(domain, _)| domain);
            let is_reserved = ["kubernetes.io", "k8s.io"]
                .iter()
                .any(|reserved| domain == *reserved || domain.ends_with(&format!(".{reserved}")));
            if domain.is_empty() || extra.key != extra.key.to_lowercase() || is_reserved {
                let detail = "must be a lowercase, domain-prefixed path outside kubernetes.io and k8s.io, such as example.org/foo";
                self.problems.push(FieldError::invalid(format!("{path}.key"), extra.key.as_str(), detail));
            }
            let compiled = self.expression(
                &format!("{path}.valueExpression"),
                &extra.value_expression,
                ExpressionInput::Claims,
                ResultType::Strings,
            );
            rules.extra.extend(compiled.map(|compiled| (extra.key.clone(), compiled)));
        }
    }
}

impl ClaimRules {
    /// Compiles the configuration at field path `path`, adding errors to `problems`.
    pub fn read(config: &JwtAuthenticator, path: &str, problems: &mut Vec<FieldError>) -> ClaimRules {
        check_issuer(&config.issuer, &format!("{path}.issuer"), problems);
        let mut compiler = RuleCompiler { problems };
        let mut rules = ClaimRules { audiences: config.issuer.audiences.clone(), ..ClaimRules::default() };

        for (index, rule) in config.claim_validation_rules.iter().enumerate() {
            let path = format!("{path}.claimValidationRules[{index}]");
            match (rule.claim.as_str(), rule.expression.as_str()) {
                ("", "") => compiler.problems.push(FieldError::required(path, "set claim or expression")),
                ("", text) => {
                    let compiled = compiler.expression(
                        &format!("{path}.expression"),
                        text,
                        ExpressionInput::Claims,
                        ResultType::Bool,
                    );
                    rules.claims.extend(compiled.map(|compiled| (compiled, rule.message.clone())));
                }
                (claim, "") => rules.required.push((claim.into(), rule.required_value.clone())),
                _ => compiler.problems.push(FieldError::invalid(path, "", "set claim or expression, not both")),
            }
        }

        compiler.mappings(&format!("{path}.claimMappings"), &config.claim_mappings, &mut rules);
        for (index, rule) in config.user_validation_rules.iter().enumerate() {
            let path = format!("{path}.userValidationRules[{index}].expression");
            let compiled = compiler.expression(&path, &rule.expression, ExpressionInput::User, ResultType::Bool);
            rules.users.extend(compiled.map(|compiled| (compiled, rule.message.clone())));
        }

        if rules.trusts_unverified_email() {
            let detail = "the username comes from claims.email, so an expression of the username, of an extra or of a validation rule must check claims.email_verified";
            let text = config.claim_mappings.username.expression.as_str();
            problems.push(FieldError::invalid(format!("{path}.claimMappings.username.expression"), text, detail));
        }
        rules
    }

    fn trusts_unverified_email(&self) -> bool {
        let Some(Source::Expression(username)) = &self.username else { return false };
        let others = self
            .extra
            .iter()
            .map(|(_, expression)| expression)
            .chain(self.claims.iter().map(|(expression, _)| expression));
        username.uses_claim("email")
            && !others.chain([username]).any(|expression| expression.uses_claim("email_verified"))
    }

    /// Maps verified claims to a user. `now` is in Unix seconds.
    ///
    /// # Errors
    /// The reason why the token is rejected.
    pub fn user(&self, claims: &Value, now: i64) -> Result<UserInfo, String> {
        self.check_time(claims, now)?;
        self.check_audience(claims)?;

        let mut user = UserInfo::new(self.username(claims)?, []);
        user.groups = texts(&source(self.groups.as_ref(), claims, "groups")?, "groups")?;
        user.uid = match source(self.uid.as_ref(), claims, "uid")? {
            Value::Null if self.uid.is_none() => String::new(),
            Value::String(uid) => uid,
            _ => return Err("the uid is not a string".into()),
        };
        for (key, expression) in &self.extra {
            let values: Vec<String> =
                texts(&expression.value(claims)?, key)?.into_iter().filter(|value| !value.is_empty()).collect();
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }

        for (claim, value) in &self.required {
            match claims.get(claim) {
                None => return Err(format!("the ID token lacks the required claim {claim}")),
                Some(actual) if actual != value.as_str() => {
                    return Err(format!("required claim {claim} value does not match"));
                }
                Some(_) => {}
            }
        }

        check(&self.claims, claims)?;
        let user_value = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        check(&self.users, &user_value)?;

        if !user.is_in(AUTHENTICATED) {
            user.groups.push(AUTHENTICATED.into());
        }
        Ok(user)
    }

    fn check_time(&self, claims: &Value, now: i64) -> Result<(), String> {
        // Seconds may have a fraction (RFC 7519, NumericDate).
        let timestamp_claim =
            |name: &str| claims.get(name).map(|seconds| seconds.as_f64().map(|seconds| seconds as i64));
        match timestamp_claim("exp") {
            Some(Some(expires_at)) if now < expires_at => {}
            Some(Some(_)) => return Err("the token is expired".into()),
            _ => return Err("the token has no valid exp claim".into()),
        }
        match timestamp_claim("nbf") {
            None => Ok(()),
            Some(Some(not_before)) if not_before <= now.saturating_add(CLOCK_SKEW_SECONDS) => Ok(()),
            Some(_) => Err("the token is not valid yet".into()),
        }
    }

    fn check_audience(&self, claims: &Value) -> Result<(), String> {
        let audiences = texts(claims.get("aud").unwrap_or(&Value::Null), "aud")?;
        if !audiences.iter().any(|audience| self.audiences.contains(audience)) {
            return Err(format!("expected audience in {:?} got {audiences:?}", self.audiences));
        }

        Ok(())
    }

    fn username(&self, claims: &Value) -> Result<String, String> {
        if let Some(Source::Claim { name, .. }) = &self.username
            && name == "email"
            && claims.get("email_verified").is_some_and(|verified| *verified != true)
        {
            return Err("email not verified".into());
        }
        match source(self.username.as_ref(), claims, "username")? {
            Value::String(name) if !name.is_empty() => Ok(name),
            _ => Err("the username must be a non-empty string".into()),
        }
    }
}

/// The value of one user attribute. Null if it is not mapped, or if the groups claim is absent.
fn source(source: Option<&Source>, claims: &Value, attribute: &str) -> Result<Value, String> {
    match source {
        None => Ok(Value::Null),
        Some(Source::Expression(expression)) => Ok(expression.value(claims)?),
        Some(Source::Claim { name, prefix }) => match claims.get(name) {
            None if attribute == "groups" => Ok(Value::Null),
            None => Err(format!("parse {attribute} claim {name:?}: claim not present")),
            Some(Value::String(text)) if text.is_empty() => Ok(Value::String(String::new())),
            Some(Value::String(text)) => Ok(Value::String(format!("{prefix}{text}"))),
            Some(Value::Array(items)) if attribute == "groups" => {
                let texts = items.iter().map(|item| Some(json!(format!("{prefix}{}", item.as_str()?))));
                texts
                    .collect::<Option<_>>()
                    .ok_or_else(|| format!("parse groups claim {name:?}: not a list of strings"))
            }
            Some(_) => Err(format!("parse {attribute} claim {name:?}: not a string")),
        },
    }
}

/// Converts a value to a list of strings. Null and the empty string give an empty list.
fn texts(value: &Value, attribute: &str) -> Result<Vec<String>, String> {
    let type_error = || format!("{attribute} must be a string or a list of strings");
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) if text.is_empty() => Ok(Vec::new()),
        Value::String(text) => Ok(vec![text.clone()]),
        Value::Array(items) => {
            items.iter().map(|item| item.as_str().map(String::from).ok_or_else(type_error)).collect()
        }
        _ => Err(type_error()),
    }
}

fn check(rules: &[(Expression, String)], input: &Value) -> Result<(), String> {
    for (expression, message) in rules {
        if expression.value(input)? != true {
            let reason = if message.is_empty() { "a validation expression evaluated to false" } else { message };
            return Err(reason.to_owned());
        }
    }
    Ok(())
}

fn check_issuer(issuer: &IssuerConfig, path: &str, problems: &mut Vec<FieldError>) {
    let mut check_url = |field: &str, url: &str| {
        let detail = match url.strip_prefix("https://") {
            None => "must start with https://",
            Some(rest) if rest.split('/').next().is_some_and(|host| host.contains('@')) => {
                "remove the credentials from the URL"
            }
            Some(rest) if rest.contains('?') => "remove the query from the URL",
            Some(rest) if rest.contains('#') => "remove the fragment from the URL",
            Some(_) => return,
        };
        problems.push(FieldError::invalid(format!("{path}.{field}"), url, detail));
    };

    if !issuer.url.is_empty() {
        check_url("url", &issuer.url);
    }
    if !issuer.discovery_url.is_empty() {
        check_url("discoveryURL", &issuer.discovery_url);
    }
    if issuer.url.is_empty() {
        problems.push(FieldError::required(format!("{path}.url"), ""));
    }
    if !issuer.url.is_empty() && issuer.url.trim_end_matches('/') == issuer.discovery_url.trim_end_matches('/') {
        let detail = "equals the issuer's URL; remove it, or name the discovery document";
        problems.push(FieldError::invalid(format!("{path}.discoveryURL"), issuer.discovery_url.as_str(), detail));
    }

    if issuer.audiences.is_empty() || issuer.audiences.iter().any(String::is_empty) {
        problems
            .push(FieldError::required(format!("{path}.audiences"), "at least one is required, and none may be empty"));
    }
    let policy = issuer.audience_match_policy.as_str();
    if policy != "MatchAny" && (issuer.audiences.len() > 1 || !policy.is_empty()) {
        let detail =
            "audienceMatchPolicy must be MatchAny for multiple audiences, and MatchAny or empty for a single one";
        problems.push(FieldError::invalid(format!("{path}.audienceMatchPolicy"), policy, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::auth::oidc::config::OidcOptions;

    fn rules(overrides: Value) -> Result<ClaimRules, String> {
        let mut config = json!({
            "issuer": {"url": "https://a.example", "audiences": ["skiff"]},
            "claimMappings": {"username": {"claim": "sub", "prefix": "a:"}, "groups": {"claim": "groups", "prefix": ""}},
        });
        for (key, value) in overrides.as_object().into_iter().flatten() {
            config[key] = value.clone();
        }
        let authenticator: JwtAuthenticator = skiff_json::from_value(config).map_err(|error| error.to_string())?;
        let mut problems = Vec::new();
        let rules = ClaimRules::read(&authenticator, "jwt[0]", &mut problems);
        crate::components::config_file::fail_on_problems(&problems).map(|()| rules)
    }

    #[test]
    fn claims_become_users() {
        let check = |overrides: Value, change: Value, expected: Result<(&str, &[&str]), &str>| {
            let mut claims = json!({"iss": "https://a.example", "aud": ["x", "skiff"], "exp": 100, "sub": "ann", "groups": ["devs"], "email": "a@b"});
            change.as_object().into_iter().flatten().for_each(|(key, value)| claims[key] = value.clone());
            let found = rules(overrides).unwrap().user(&claims, 50);
            match expected {
                Ok((name, groups)) => {
                    let user = found.unwrap_or_else(|message| panic!("{change}: {message}"));
                    assert_eq!(
                        (user.name.as_str(), user.groups),
                        (name, groups.iter().map(|g| g.to_string()).collect())
                    );
                }
                Err(part) => {
                    assert!(found.as_ref().is_err_and(|message| message.contains(part)), "{change}: {found:?}")
                }
            }
        };

        let plain = json!({});
        check(plain.clone(), plain.clone(), Ok(("a:ann", &["devs", "system:authenticated"])));
        check(plain.clone(), json!({"groups": "ops"}), Ok(("a:ann", &["ops", "system:authenticated"])));
        check(plain.clone(), json!({"exp": 50}), Err("expired"));
        check(plain.clone(), json!({"exp": null}), Err("no valid exp claim"));
        check(plain.clone(), json!({"exp": 50.5, "nbf": 400}), Err("expired"));
        check(plain.clone(), json!({"nbf": 351}), Err("not valid yet"));
        check(plain.clone(), json!({"aud": "other"}), Err("expected audience"));
        check(plain.clone(), json!({"aud": null}), Err("expected audience"));
        check(plain.clone(), json!({"sub": 7}), Err("not a string"));
        check(plain.clone(), json!({"sub": ""}), Err("must be a non-empty string"));
        check(plain.clone(), json!({"groups": [1]}), Err("not a list of strings"));

        let mail = json!({"claimMappings": {"username": {"claim": "email", "prefix": ""}}});
        check(mail.clone(), plain.clone(), Ok(("a@b", &["system:authenticated"])));
        check(mail.clone(), json!({"email_verified": true}), Ok(("a@b", &["system:authenticated"])));
        check(mail.clone(), json!({"email_verified": false}), Err("email not verified"));
        check(mail, json!({"email_verified": "true"}), Err("email not verified"));

        let required = json!({"claimValidationRules": [{"claim": "hd", "requiredValue": "example.com"}]});
        check(required.clone(), plain.clone(), Err("lacks the required claim hd"));
        check(required.clone(), json!({"hd": "other"}), Err("does not match"));
        check(required, json!({"hd": "example.com"}), Ok(("a:ann", &["devs", "system:authenticated"])));

        let with_expressions = json!({
            "claimValidationRules": [{"expression": "claims.exp - 20 > 0", "message": "too short"}],
            "userValidationRules": [{"expression": "!user.username.startsWith('system:')", "message": "reserved"}],
            "claimMappings": {"username": {"expression": "claims.sub"}, "groups": {"expression": "claims.groups.map(g, 't-' + g)"}},
        });
        check(with_expressions.clone(), plain, Ok(("ann", &["t-devs", "system:authenticated"])));
        check(with_expressions, json!({"sub": "system:admin"}), Err("reserved"));
    }

    #[test]
    fn uid_and_extra_come_from_claims() {
        let mappings = json!({"claimMappings": {
            "username": {"claim": "sub", "prefix": ""}, "uid": {"claim": "oid"},
            "extra": [{"key": "example.org/team", "valueExpression": "claims.team"}, {"key": "example.org/none", "valueExpression": "''"}],
        }});
        let claims = json!({"aud": "skiff", "exp": 100, "sub": "ann", "oid": "7", "team": ["a", ""]});
        let user = rules(mappings).unwrap().user(&claims, 50).unwrap();

        assert_eq!(
            (user.uid.as_str(), user.extra),
            ("7", [("example.org/team".to_string(), vec!["a".to_string()])].into())
        );
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (overrides, expected) in [
            (
                json!({"issuer": {"url": "http://a", "audiences": ["x"]}}),
                "jwt[0].issuer.url: Invalid value: \"http://a\": must start with https://",
            ),
            (json!({"issuer": {"url": "https://a"}}), "jwt[0].issuer.audiences: Required value"),
            (json!({"issuer": {"url": "https://a", "audiences": ["x", "y"]}}), "jwt[0].issuer.audienceMatchPolicy"),
            (json!({"claimMappings": {}}), "jwt[0].claimMappings.username: Required value"),
            (
                json!({"claimMappings": {"username": {"claim": "sub"}}}),
                "jwt[0].claimMappings.username.prefix: Required value",
            ),
            (
                json!({"claimMappings": {"username": {"expression": "claims.email"}}}),
                "must check claims.email_verified",
            ),
            (json!({"claimValidationRules": [{"expression": "claims."}]}), "jwt[0].claimValidationRules[0].expression"),
            (json!({"userValidationRules": [{"expression": "user.username"}]}), "must evaluate to bool but got string"),
            (json!({"claimsMappings": {}}), "unknown field `claimsMappings`"),
        ] {
            let message = rules(overrides).err().unwrap_or_default();
            assert!(message.contains(expected), "{expected}: {message}");
        }
    }

    #[test]
    fn flags_match_equivalent_configuration() {
        for (claim, prefix, expected) in
            [("", "", "https://a#ann"), ("sub", "-", "ann"), ("email", "", "a@b"), ("email", "x:", "x:a@b")]
        {
            let options = OidcOptions {
                issuer_url: "https://a".into(),
                client_id: "skiff".into(),
                username_claim: claim.into(),
                username_prefix: prefix.into(),
                ..Default::default()
            };
            let rules = ClaimRules::read(&options.authenticator(String::new()), "oidc", &mut Vec::new());
            let claims = json!({"aud": "skiff", "exp": 100, "sub": "ann", "email": "a@b"});

            assert_eq!(rules.user(&claims, 50).unwrap().name, expected, "{claim} {prefix}");
        }
    }
}
