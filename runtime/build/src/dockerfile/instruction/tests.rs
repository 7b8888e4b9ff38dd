//! Tests of every instruction's forms and error messages.

use super::*;

fn parse(text: &str) -> ParseResult<Kind> {
    let line = super::super::lines::read("f", text.as_bytes()).unwrap().lines.remove(0);
    read(line, '\\').map(|instruction| instruction.kind).map_err(|error| error.message)
}

fn texts(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn each_instruction_is_parsed() {
    let check = |text: &str, expected: Kind| assert_eq!(parse(text), Ok(expected), "{text}");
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
fn run_and_healthcheck_flags_are_parsed() {
    let run = |text: &str| match parse(text) {
        Ok(Kind::Run(run)) => run,
        other => panic!("{other:?}"),
    };

    let parsed = run("RUN --mount=type=cache,target=/c --network=none --mount=target=. go build");
    assert_eq!((parsed.mounts, parsed.no_network), (texts(&["type=cache,target=/c", "target=."]), true));
    assert_eq!(parsed.command, Command::Shell("go build".into()));
    assert_eq!(run("RUN <<EOF\nmake\nEOF").documents[0].text, "make\n");

    let Ok(Kind::Healthcheck(Some(check))) = parse("HEALTHCHECK --interval=1m30s --retries=3 CMD curl -f /") else {
        panic!()
    };
    assert_eq!((check.interval, check.retries), (Some(Duration::from_secs(90)), Some(3)));
    assert_eq!((check.command, check.timeout), (Command::Shell("curl -f /".into()), None));
}

#[test]
fn copy_and_add_flags_are_parsed() {
    let check = |text: &str, expected: Copy| assert_eq!(parse(text), Ok(Kind::Copy(expected)), "{text}");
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

    let Ok(Kind::Copy(parsed)) = parse("COPY <<a b <<\"c\" /d/\n1\na\n2\nc") else { panic!() };
    assert_eq!((parsed.sources, parsed.documents.len()), (texts(&["b"]), 2));
}

#[test]
fn reports_invalid_instructions() {
    for (text, expected) in [
        ("RUNN make", "no instruction RUNN; there are ADD"),
        ("RUN", "RUN needs at least one argument"),
        ("RUN --mount=type=cache", "no command"),
        ("RUN []", "no program"),
        ("RUN [\"a\", 1]", "1 is not a string"),
        ("RUN --network=bridge x", "one of default, host, none"),
        ("RUN --security=insecure x", "--security is not supported"),
        ("RUN --mnt=a x", "RUN has no flag --mnt"),
        ("FROM a b", "FROM IMAGE AS NAME"),
        ("FROM a AS 1", "cannot be the name"),
        ("FROM --link a", "no flag --link"),
        ("ENV a", "no value"),
        ("ENV a=b c d=e", "\"c\" is not NAME=VALUE"),
        ("ARG =b", "without a name"),
        ("SHELL /bin/bash -c", "JSON form only"),
        ("COPY a", "a source and a target"),
        ("COPY --keep-git-dir a b", "COPY has no flag"),
        ("ADD --from=x a b", "ADD has no flag --from"),
        ("ADD --keep-git-dir a b", "no repositories"),
        ("COPY --link=maybe a b", "neither true nor false"),
        ("HEALTHCHECK curl", "NONE, or CMD"),
        ("HEALTHCHECK --interval=1 CMD x", "not a duration"),
        ("ONBUILD ONBUILD RUN x", "ONBUILD ONBUILD is not allowed"),
        ("ONBUILD FROM x", "ONBUILD FROM is not allowed"),
        ("ONBUILD RUNN x", "no instruction RUNN"),
    ] {
        let message = parse(text).err().unwrap_or_default();
        assert!(message.contains(expected), "{text}: {message}");
    }
}
