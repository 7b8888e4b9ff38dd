//! OIDC and token webhook authentication over real HTTPS, including key rotation, hanging issuers and invalid tokens.

use crate::support::Cluster;
use crate::support::nodes::ScriptedNodes;
use crate::support::request::TestRequest;
use crate::support::site::HttpsServer;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use skiff_apiserver::{AuthenticationOptions, OidcOptions, TokenSigner};
use skiff_json::{Value, json};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// An issuer whose key can be rotated.
struct Issuer {
    name: String,
    site: HttpsServer,
    signer: Arc<Mutex<TokenSigner>>,
}

impl Issuer {
    async fn start(name: &str) -> anyhow::Result<Issuer> {
        let signer = Arc::new(Mutex::new(TokenSigner::generate(name)));
        let served_signer = signer.clone();
        let issuer = name.to_owned();
        let address = Arc::new(OnceLock::<String>::new());
        let keys_url = address.clone();

        let site = HttpsServer::start(move |path, _| match path {
            "/discovery" => json!({"issuer": issuer, "jwks_uri": keys_url.get()}),
            "/keys" => json!("/moved-keys"),
            "/moved-keys" => served_signer.lock().unwrap_or_else(PoisonError::into_inner).key_set(),
            _ => json!(404),
        });

        let site = site.await?;
        let _ = address.set(site.url("/keys"));
        Ok(Issuer { name: name.into(), site, signer })
    }

    fn config(&self) -> Value {
        json!({
            "issuer": {
                "url": self.name, "discoveryURL": self.site.url("/discovery"), "certificateAuthority": self.site.certificate,
                "audiences": ["skiff", "other-skiff"], "audienceMatchPolicy": "MatchAny",
            },
            "claimMappings": {
                "username": {"claim": "sub", "prefix": "sso:"}, "groups": {"expression": "claims.?roles.orValue([])"},
                "uid": {"claim": "oid"}, "extra": [{"key": "example.org/team", "valueExpression": "claims.?team.orValue('')"}],
            },
            "userValidationRules": [{"expression": "!user.groups.exists(g, g.startsWith('system:'))", "message": "reserved"}],
        })
    }

    /// A valid token, with `change` applied to its claims.
    fn token(&self, change: Value) -> String {
        let mut claims = json!({"iss": self.name, "aud": "skiff", "sub": "ann", "oid": "7", "roles": ["devs"], "exp": 4_000_000_000u64});
        change.as_object().into_iter().flatten().for_each(|(key, value)| claims[key] = value.clone());
        if let Some(claims) = claims.as_object_mut() {
            claims.retain(|_, value| !value.is_null());
        }
        self.signer.lock().unwrap_or_else(PoisonError::into_inner).sign(&claims)
    }
}

fn configuration(issuers: &[Value], anonymous: Value) -> String {
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": issuers, "anonymous": anonymous,
    })
    .to_string()
}

async fn start(text: String) -> anyhow::Result<Cluster> {
    Cluster::with_plugins(Arc::new(ScriptedNodes), |options, folder| {
        let path = folder.join("authentication.yaml");
        std::fs::write(&path, text)?;
        options.authentication.configuration = Some(path);
        Ok(())
    })
    .await
}

async fn whoami(cluster: &Cluster, token: &str) -> anyhow::Result<(u16, Value)> {
    let body = json!({"kind": "SelfSubjectReview", "apiVersion": "authentication.k8s.io/v1"}).to_string();
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let reply = TestRequest { token, method: "POST", path, body, ..Default::default() }.execute(cluster).await?;
    Ok((reply.code, reply.json()["status"]["userInfo"].clone()))
}

#[tokio::test]
async fn tokens_of_trusted_issuers_become_users() -> anyhow::Result<()> {
    let issuer = Issuer::start("https://sso.example").await?;
    let cluster = start(configuration(&[issuer.config()], Value::Null)).await?;
    let ann = json!({"username": "sso:ann", "uid": "7", "groups": ["devs", "system:authenticated"]});
    assert_eq!(whoami(&cluster, &issuer.token(json!({}))).await?, (201, ann));
    let (_, user) = whoami(&cluster, &issuer.token(json!({"team": ["a", "b"], "roles": null}))).await?;
    assert_eq!(user["extra"], json!({"example.org/team": ["a", "b"]}));
    assert_eq!(user["groups"], json!(["system:authenticated"]));

    for (case, change) in [
        ("another audience", json!({"aud": "elsewhere"})),
        ("no audience", json!({"aud": null})),
        ("expired", json!({"exp": 1_700_000_000})),
        ("no end", json!({"exp": null})),
        ("not yet good", json!({"nbf": 3_999_999_999u64})),
        ("no name", json!({"sub": null})),
        ("a name that is no text", json!({"sub": {"a": 1}})),
        ("no uid, which is mapped", json!({"oid": null})),
        ("a group that is reserved", json!({"roles": ["system:masters"]})),
        ("an untrusted issuer", json!({"iss": "https://other.example"})),
    ] {
        assert_eq!(whoami(&cluster, &issuer.token(change)).await?.0, 401, "{case}");
    }

    let good = issuer.token(json!({}));
    let payload = good.split('.').nth(1).unwrap_or_default();
    let unsigned = format!("{}.{payload}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#));
    let forged = TokenSigner::generate("https://sso.example").sign(
        &json!({"iss": "https://sso.example", "aud": "skiff", "sub": "ann", "oid": "7", "exp": 4_000_000_000u64}),
    );

    for (case, token) in
        [("alg none", unsigned), ("signed by another key", forged), ("cut", good[..good.len() - 3].into())]
    {
        assert_eq!(whoami(&cluster, &token).await?.0, 401, "{case}");
    }

    // The issuer rotates its key: new tokens work immediately, and old ones stop working.
    *issuer.signer.lock().unwrap_or_else(PoisonError::into_inner) = TokenSigner::generate("https://sso.example");
    assert_eq!(whoami(&cluster, &issuer.token(json!({}))).await?.0, 201);
    assert_eq!(whoami(&cluster, &good).await?.0, 401);
    Ok(())
}

#[tokio::test]
async fn hanging_issuer_does_not_block_others() -> anyhow::Result<()> {
    let issuer = Issuer::start("https://sso.example").await?;
    let silent = HttpsServer::start(|_, _| Value::Null).await?;
    let mut hanging = issuer.config();
    hanging["issuer"]["url"] = json!("https://slow.example");
    hanging["issuer"]["discoveryURL"] = json!(silent.url("/"));
    hanging["issuer"]["certificateAuthority"] = json!(silent.certificate);
    let cluster = start(configuration(&[hanging, issuer.config()], Value::Null)).await?;

    let slow = issuer.token(json!({"iss": "https://slow.example"}));
    let good = issuer.token(json!({}));
    let mut waiting = std::pin::pin!(whoami(&cluster, &slow));

    // The first request cannot time out while the clock stands still.
    let other = skiff_test_support::with_stopped_clock(async {
        tokio::select! {
            biased;
            response = &mut waiting => anyhow::bail!("the request should wait for its issuer: {response:?}"),
            response = whoami(&cluster, &good) => response,
        }
    });

    assert_eq!(other.await?.0, 201);
    assert_eq!(waiting.await?.0, 401);
    Ok(())
}

#[tokio::test]
async fn reloads_changed_configuration() -> anyhow::Result<()> {
    let first = Issuer::start("https://one.example").await?;
    let second = Issuer::start("https://two.example").await?;
    let open = json!({"enabled": true, "conditions": [{"path": "/livez"}]});
    let cluster = start(configuration(&[first.config()], open)).await?;
    let path = cluster.folder.join("authentication.yaml");

    let code = async |path| {
        anyhow::Ok(TestRequest { method: "GET", path, ..Default::default() }.execute(&cluster).await?.code)
    };

    assert_eq!((code("/livez").await?, code("/version").await?), (200, 401));
    assert_eq!(whoami(&cluster, &second.token(json!({}))).await?.0, 401);

    // An invalid file is ignored, and the next valid one applies.
    std::fs::write(&path, "jwt: [")?;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(whoami(&cluster, &first.token(json!({}))).await?.0, 201);

    std::fs::write(&path, configuration(&[second.config()], Value::Null))?;
    let changed = async {
        while whoami(&cluster, &second.token(json!({}))).await?.0 != 201 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(skiff_test_support::TIMEOUT, changed).await??;

    assert_eq!((whoami(&cluster, &first.token(json!({}))).await?.0, code("/version").await?), (401, 200));
    Ok(())
}

#[tokio::test]
async fn token_webhook_authenticates_unknown_tokens() -> anyhow::Result<()> {
    let site = HttpsServer::start(|_, review| {
        let status = match review["spec"]["token"].as_str() {
            Some("of-bob") => {
                json!({"authenticated": true, "user": {"username": "bob", "uid": "8", "groups": ["ops"], "extra": {"a": ["b"]}}})
            }
            Some("of-others") => {
                json!({"authenticated": true, "user": {"username": "eve"}, "audiences": ["elsewhere"]})
            }
            Some("broken") => return json!(500),
            _ => json!({"authenticated": false}),
        };
        json!({"kind": "TokenReview", "apiVersion": "authentication.k8s.io/v1", "status": status})
    });

    let site = site.await?;
    let kubeconfig = site.kubeconfig("/authenticate");
    let cluster = Cluster::with_plugins(Arc::new(ScriptedNodes), |options, folder| {
        let path = folder.join("tokens.kubeconfig");
        std::fs::write(&path, kubeconfig)?;
        options.authentication =
            AuthenticationOptions { token_webhook: Some((path, Duration::from_secs(60))), ..Default::default() };
        Ok(())
    });
    let cluster = cluster.await?;

    let bob = json!({"username": "bob", "uid": "8", "groups": ["ops", "system:authenticated"], "extra": {"a": ["b"]}});
    for _ in 0..3 {
        assert_eq!(whoami(&cluster, "of-bob").await?, (201, bob.clone()));
    }

    for token in ["of-others", "nobodys", "broken"] {
        assert_eq!(whoami(&cluster, token).await?.0, 401, "{token}");
    }

    let reviews = site.requests();
    let bobs_reviews =
        reviews.iter().filter(|(path, review)| path == "/authenticate" && review["spec"]["token"] == "of-bob");
    assert_eq!(bobs_reviews.count(), 1, "the response is cached");
    assert_eq!(reviews[0].1["spec"]["audiences"], json!(["https://kubernetes.default.svc"]));
    Ok(())
}

#[tokio::test]
async fn invalid_configuration_fails_startup() -> anyhow::Result<()> {
    let issuer = json!({"issuer": {"url": "http://a", "audiences": ["x"]}, "claimMappings": {"username": {"claim": "sub", "prefix": ""}}});
    let message =
        start(configuration(&[issuer], Value::Null)).await.err().map(|error| format!("{error:#}")).unwrap_or_default();
    assert!(
        message
            .contains("authentication.yaml: jwt[0].issuer.url: Invalid value: \"http://a\": must start with https://"),
        "{message}"
    );

    let flags = Cluster::with_plugins(Arc::new(ScriptedNodes), |options, _| {
        options.authentication.oidc = Some(OidcOptions { issuer_url: "https://a".into(), ..Default::default() });
        Ok(())
    });
    let message = flags.await.err().map(|error| format!("{error:#}")).unwrap_or_default();
    assert!(message.contains("audiences: Required value"), "{message}");
    Ok(())
}
