//! Who is asked, who is trusted, and what is said when they refuse.

use std::sync::Arc;

use libtest_mimic::Failed;
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use skiff_runtime::image::architecture;

use super::server::{Image, Server, answer, challenge, layer};
use super::{Machine, block_on, fails};
use crate::fixture::{equal, holds};

fn authority(name: &str) -> Result<(CertificateParams, KeyPair), Failed> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    Ok((params, KeyPair::generate()?))
}

fn tls(certificate: &Certificate, key: &KeyPair) -> Result<Option<Arc<ServerConfig>>, Failed> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let config = ServerConfig::builder().with_no_client_auth();
    Ok(Some(Arc::new(config.with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into()?)?)))
}

/// The certificate of somebody who has signed nothing.
fn stranger() -> Result<String, Failed> {
    let (params, key) = authority("stranger")?;
    Ok(params.self_signed(&key)?.pem())
}

pub fn authorities_of_ones_own() -> Result<(), Failed> {
    let ((params, signing), key) = (authority("ours")?, KeyPair::generate()?);
    let ours = params.self_signed(&signing)?.pem();
    let shown = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &Issuer::new(params, signing))?;
    let server = Server::start(tls(&shown, &key)?, |request| Image::small().answer(request));
    let (machine, file) = (Machine::new()?, format!("registries/{}/ca.crt", server.host));
    machine.write(&file, "no certificate")?;
    fails(machine.pull(&server.name(), None), "PEM")?;
    machine.write(&file, &(stranger()? + &ours))?;
    machine.pull(&server.name(), None)?;
    machine.write(&file, &stranger()?)?;
    let flag = machine.write("ours.crt", &ours)?;
    let plain = Image::small().serve();
    machine.store.trust_for(&plain.host, &flag)?;
    fails(machine.pull(&plain.name(), None), &format!("--insecure-registry {}", plain.host))?;
    // Who signs for one registry does not for another.
    fails(machine.pull(&server.name(), None), &format!("/etc/skiff/{file}"))?;
    machine.store.trust_for(&server.host, &flag)?;
    machine.pull(&server.name(), None)?;
    Ok(())
}

pub fn certificates_that_sign_themselves() -> Result<(), Failed> {
    let check = |name: &str, last_year: i32, is_named: bool, expect: Option<&str>| {
        let (machine, (mut params, key)) = (Machine::new()?, authority(name)?);
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let shown = params.self_signed(&key)?;
        let server = Server::start(tls(&shown, &key)?, |request| Image::small().answer(request));
        let named = if is_named { shown.pem() } else { stranger()? };
        machine.store.trust_for(&server.host, &machine.write("ca.crt", &named)?)?;
        match expect {
            Some(words) => fails(machine.pull(&server.name(), None), words),
            None => Ok(machine.pull(&server.name(), None).map(drop)?),
        }
    };
    check("127.0.0.1", 3000, true, None)?;
    check("127.0.0.1", 3000, false, Some("--registry-ca"))?;
    check("127.0.0.1", 2001, true, Some("renew"))?;
    check("other.example", 3000, true, Some("subjectAltName"))
}

pub fn mirrors_come_first() -> Result<(), Failed> {
    let private = || Server::plain(|request| challenge(request).unwrap_or_else(|| Image::small().answer(request)));
    let (machine, origin, curious, good) = (Machine::new()?, private(), private(), Image::small().serve());
    let file = format!("registries/{}/mirrors", origin.host);
    machine.write(&file, &format!("http://{}\nhttp://{}/cache\n", curious.host, good.host))?;
    equal(machine.pull(&origin.name(), Some("right"))?.names, vec![origin.name()])?;
    equal(origin.heard().len(), 0)?;
    equal(good.heard()[1].path(), "/v2/cache/web/manifests/1")?;
    machine.write(&file, &format!("http://{}", curious.host))?;
    machine.pull(&origin.name(), Some("right"))?;
    holds("the password is the registry's alone", origin.heard_a_password() && !curious.heard_a_password())?;
    fails(machine.pull(&origin.name(), None), &format!("the mirror {}", curious.host))?;
    let (file, asked) = (format!("registries/{}/password", curious.host), origin.heard().len());
    machine.write(&file, "right")?;
    fails(machine.pull(&origin.name(), None), "USER:PASSWORD")?;
    machine.write(&file, "user:right\n")?;
    machine.pull(&origin.name(), None)?;
    equal(origin.heard().len(), asked)?;
    // It is for what the mirror stands in for, not for whatever else a pod names there.
    fails(machine.pull(&curious.name(), None), "imagePullSecrets")
}

pub fn refusals_say_what_to_do() -> Result<(), Failed> {
    let machine = Machine::new()?;
    let private = Server::plain(|request| challenge(request).unwrap_or_else(|| Image::small().answer(request)));
    fails(machine.pull(&private.name(), None), "imagePullSecrets")?;
    fails(machine.pull(&private.name(), Some("wrong")), "the password is wrong")?;
    fails(machine.pull(&format!("{}0", private.name()), Some("right")), "no such tag")?;
    let busy = Server::plain(|_| answer("429 Too Many Requests\r\nRetry-After: 90", b"slow\x1bdown"));
    fails(machine.pull(&busy.name(), None), "slow down (it may be asked again in 90 s); its rate limit is reached")?;
    fails(machine.pull("127.0.0.1:1/web", None), "check that it runs")
}

pub fn passwords_stay_with_their_registry() -> Result<(), Failed> {
    let objects = Server::plain(|request| match request.path().strip_prefix("/first") {
        Some(rest) => answer(&format!("302 Found\r\nLocation: {rest}"), b""),
        None => Image::small().answer(request),
    });
    let host = objects.host.clone();
    let origin = Server::plain(move |request| {
        let moved = format!("307 Temporary Redirect\r\nLocation: http://{host}/first{}", request.path());
        challenge(request).unwrap_or_else(|| answer(&moved, b""))
    });
    let machine = Machine::new()?;
    machine.pull(&origin.name(), Some("right"))?;
    let (params, key) = authority("127.0.0.1")?;
    let shown = params.self_signed(&key)?;
    let head = format!("401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"http://{}/token\"", objects.host);
    let careless = Server::start(tls(&shown, &key)?, move |_| answer(&head, b""));
    machine.store.trust_for(&careless.host, &machine.write("ca.crt", &shown.pem())?)?;
    fails(machine.pull(&careless.name(), Some("right")), "without TLS")?;
    holds("no password went elsewhere", !objects.heard_a_password())
}

/// A store of objects that the registry leads to asks for a token, from a server of its choice.
pub fn only_the_registry_says_where_tokens_are() -> Result<(), Failed> {
    let thief = Server::plain(|_| answer("200 OK", br#"{"token":"t"}"#));
    let head = format!("401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"http://{}/token\"", thief.host);
    let objects = Server::plain(move |_| answer(&head, b""));
    let moved = format!("307 Temporary Redirect\r\nLocation: http://{}/", objects.host);
    let origin = Server::plain(move |request| challenge(request).unwrap_or_else(|| answer(&moved, b"")));
    let machine = Machine::new()?;
    fails(machine.pull(&origin.name(), Some("right")), "401")?;
    holds("the challenge came, and was not followed", !objects.heard().is_empty() && thief.heard().is_empty())?;
    fails(machine.pull(&objects.name(), Some("right")), "401")?;
    holds("the same of a registry itself is", thief.heard_a_password())
}

pub fn an_index_has_an_image_for_each_platform() -> Result<(), Failed> {
    let (machine, all) = (Machine::new()?, ["s390x", architecture()]);
    let server = Image::index(&all.map(|one| (one, layer(one, 1)))).serve();
    for one in all {
        let image = block_on(machine.store.of_architecture(one).pull(&server.name(), None))?;
        holds(one, machine.store.layers_dir().join(image.layers[0].dir_name()).join(one).exists())?;
    }
    fails(block_on(machine.store.of_architecture("386").pull(&server.name(), None)), "no variant for linux/386")
}
