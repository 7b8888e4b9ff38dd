//! Tests of every instruction's forms and error messages.

use super::*;

fn one(text: &str) -> ParseResult<Kind> {
    let line = super::super::lines::read("f", text.as_bytes()).unwrap().lines.remove(0);
    read(line, '\\').map(|instruction| instruction.kind).map_err(|error| error.message)
}

fn texts(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn instructions() {
    let check = |text: &str, expect: Kind| assert_eq!(one(text), Ok(expect), "{text}");
    let shell = |line: &str| Command::Shell(line.into());
    let exec = |words: &[&str]| Command::Exec(texts(words));
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let from = |image: &str, platform: Option<&str>, name: Option<&str>| Kind::From {
        image: image.into(),
        platform: platform.map(str::to_owned),
        name: name.map(str::to_owned),
    };
    check("from a:1", from("a:1", None, None));
    check("FROM --platform=$BUILDPLATFORM a As Build", from("a", Some("$BUILDPLATFORM"), Some("build")));
    check("ARG a b=\"c d\"", Kind::Arg(vec![("a".into(), None), ("b".into(), Some("\"c d\"".into()))]));
    check("ENV a=1 b='x y'", Kind::Env(vec![pair("a", "1"), pair("b", "'x y'")]));
    check("ENV ONE TWO= THREE=world", Kind::Env(vec![pair("ONE", "TWO= THREE=world")]));
    check("LABEL \"com.example\"=x", Kind::Label(vec![pair("\"com.example\"", "x")]));
    check("CMD [\"a\", \"b\"]", Kind::Cmd(exec(&["a", "b"])));
    check("CMD a  $b", Kind::Cmd(shell("a  $b")));
    check("CMD [ -f x ] && y", Kind::Cmd(shell("[ -f x ] && y")));
    check("ENTRYPOINT []", Kind::Entrypoint(exec(&[])));
    check("SHELL [\"/bin/bash\", \"-c\"]", Kind::Shell(texts(&["/bin/bash", "-c"])));
    check("WORKDIR /a b", Kind::Workdir("/a b".into()));
    check("USER web:web", Kind::User("web:web".into()));
    check("STOPSIGNAL SIGQUIT", Kind::StopSignal("SIGQUIT".into()));
    check("MAINTAINER A <a@b>", Kind::Maintainer("A <a@b>".into()));
    check("EXPOSE 80 $p/udp", Kind::Expose(texts(&["80", "$p/udp"])));
    check("VOLUME [\"/a b\"]", Kind::Volume(texts(&["/a b"])));
    check("VOLUME /a /b", Kind::Volume(texts(&["/a", "/b"])));
    check("HEALTHCHECK none", Kind::Healthcheck(None));
    check("ONBUILD RUN make", Kind::OnBuild("RUN make".into()));
    check("ONBUILD RUN <<E\nx\nE", Kind::OnBuild("RUN <<E\nx\nE".into()));
}

#[test]
fn run_and_healthcheck() {
    let run = |text: &str| match one(text) {
        Ok(Kind::Run(run)) => run,
        other => panic!("{other:?}"),
    };
    let got = run("RUN --mount=type=cache,target=/c --network=none --mount=target=. go build");
    assert_eq!((got.mounts, got.no_network), (texts(&["type=cache,target=/c", "target=."]), true));
    assert_eq!(got.command, Command::Shell("go build".into()));
    assert_eq!(run("RUN <<EOF\nmake\nEOF").documents[0].text, "make\n");
    let Ok(Kind::Healthcheck(Some(check))) = one("HEALTHCHECK --interval=1m30s --retries=3 CMD curl -f /") else {
        panic!()
    };
    assert_eq!((check.interval, check.retries), (Some(Duration::from_secs(90)), Some(3)));
    assert_eq!((check.command, check.timeout), (Command::Shell("curl -f /".into()), None));
}

#[test]
fn copies() {
    let check = |text: &str, expect: Copy| assert_eq!(one(text), Ok(Kind::Copy(expect)), "{text}");
    let copy =
        |sources: &[&str], target: &str| Copy { sources: texts(sources), target: target.into(), ..Copy::default() };
    check("COPY a b /c/", copy(&["a", "b"], "/c/"));
    check("COPY [\"a b\", \"/c d\"]", copy(&["a b"], "/c d"));
    let flags = Copy {
        from: Some("build".into()),
        chown: Some("1:2".into()),
        chmod: Some("u=rwX".into()),
        exclude: texts(&["*.o"]),
        link: true,
        parents: true,
        ..copy(&["/x"], ".")
    };
    check("COPY --from=build --chown=1:2 --chmod=u=rwX --exclude=*.o --link --parents=true /x .", flags);
    let sum = Some("sha256:0".to_owned());
    check(
        "ADD --checksum=sha256:0 --unpack=false a b",
        Copy { add: true, checksum: sum, unpack: Some(false), ..copy(&["a"], "b") },
    );
    let Ok(Kind::Copy(got)) = one("COPY <<a b <<\"c\" /d/\n1\na\n2\nc") else { panic!() };
    assert_eq!((got.sources, got.documents.len()), (texts(&["b"]), 2));
}

#[test]
fn reports_invalid_instructions() {
    let check = |text: &str, expect: &str| {
        let message = one(text).err().unwrap_or_default();
        assert!(message.contains(expect), "{text}: {message}");
    };
    check("RUNN make", "no instruction RUNN; there are ADD");
    check("RUN", "RUN needs at least one argument");
    check("RUN --mount=type=cache", "no command");
    check("RUN []", "no program");
    check("RUN [\"a\", 1]", "1 is not a string");
    check("RUN --network=bridge x", "one of default, host, none");
    check("RUN --security=insecure x", "--security is not supported");
    check("RUN --mnt=a x", "RUN has no flag --mnt");
    check("FROM a b", "FROM IMAGE AS NAME");
    check("FROM a AS 1", "cannot be the name");
    check("FROM --link a", "no flag --link");
    check("ENV a", "no value");
    check("ENV a=b c d=e", "\"c\" is not NAME=VALUE");
    check("ARG =b", "without a name");
    check("SHELL /bin/bash -c", "JSON form only");
    check("COPY a", "a source and a target");
    check("COPY --keep-git-dir a b", "COPY has no flag");
    check("ADD --from=x a b", "ADD has no flag --from");
    check("ADD --keep-git-dir a b", "no repositories");
    check("COPY --link=maybe a b", "neither true nor false");
    check("HEALTHCHECK curl", "NONE, or CMD");
    check("HEALTHCHECK --interval=1 CMD x", "not a duration");
    check("ONBUILD ONBUILD RUN x", "ONBUILD ONBUILD is not allowed");
    check("ONBUILD FROM x", "ONBUILD FROM is not allowed");
    check("ONBUILD RUNN x", "no instruction RUNN");
}
