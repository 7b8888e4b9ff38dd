//! Images that are built, and run.

use libtest_mimic::Failed;
use skiff_build::{Builder, Options};

use super::fixture::{BASE, Test, build_in, equal, holds, with};

pub const TESTS: &[Test] = &[
    ("images::built_and_run", built_and_run),
    ("images::what_a_step_deletes_is_gone", what_a_step_deletes_is_gone),
    ("images::files_keep_what_they_are", files_keep_what_they_are),
    ("images::the_same_again_elsewhere", the_same_again_elsewhere),
    ("images::for_another_platform", for_another_platform),
    ("images::on_others", on_others),
    ("images::a_linked_copy_hides_nothing", a_linked_copy_hides_nothing),
    ("images::layers_have_an_end", layers_have_an_end),
    ("images::nothing_but_words", nothing_but_words),
];

fn built_and_run() -> Result<(), Failed> {
    with(async |fixture| {
        fixture.file("app/hello.sh", "echo \"hello $WHO from $PWD as $(id -u)\"\n")?;
        let file = format!(
            "{BASE}COPY app /app\nRUN echo 'web:x:33:33::/:/bin/sh' > /etc/passwd\nENV WHO=world\nWORKDIR /app/own\nUSER web\n\
             ENTRYPOINT [\"/bin/sh\"]\nCMD [\"/app/hello.sh\"]\n"
        );
        let built = fixture.build(&file).await?;
        let record = built.result?;
        equal(record.names.as_slice(), &["docker.io/library/test:1".to_owned()])?;
        holds("its own layers are compressed", record.layers.last().is_some_and(|layer| layer.blob != layer.diff_id))?;
        equal(built.steps.last().map(String::as_str), Some("[base 6/6] WORKDIR /app/own"))?;
        equal(fixture.run("test:1").await?.as_str(), "hello world from /app/own as 33\n")
    })
}

fn what_a_step_deletes_is_gone() -> Result<(), Failed> {
    with(async |fixture| {
        let file = format!(
            "{BASE}RUN mkdir -p /a/b /c && echo 1 >/a/one && echo 2 >/a/b/two && echo 3 >/c/three && ln -s /c /link\n\
             RUN rm /a/one && rm -r /c && mkdir /c && echo 4 >/c/four && mv /a/b /a/moved\n\
             COPY <<text /link/\nx\ntext\nCMD find /a /c /link/ -type f | sort; ls /dev /proc | wc -l | grep -c 0$\n"
        );
        fixture.build(&file).await?.result?;
        let said = fixture.run("test:1").await?;
        holds(
            &format!("{said:?} has what is left"),
            said.starts_with("/a/moved/two\n/c/four\n/c/text\n/link/four\n/link/text\n"),
        )
    })
}

/// Owners, permissions, second names and capabilities, through steps, stages and archives.
fn files_keep_what_they_are() -> Result<(), Failed> {
    with(async |fixture| {
        let file = format!(
            "{BASE}RUN mkdir /o && cp /bin/busybox /o/su && ln /o/su /o/same && chown -R 7:8 /o && chmod 4755 /o/su && mknod /o/pipe p\n\
             FROM base AS archive\nCOPY --from=base /o /o\nRUN tar cf /o.tar -C / o\n\
             FROM base\nCOPY --from=archive /o /copied\nCOPY --from=archive --chown=1 --chmod=u+x,go= /o/su /own/\n\
             CMD stat -c '%n %u:%g %a %h %F' /o/su /copied/su /copied/same /copied/pipe /own /own/su\n"
        );
        fixture.build(&file).await?.result?;
        let expect = "/o/su 7:8 4755 2 regular file\n/copied/su 7:8 4755 2 regular file\n/copied/same 7:8 4755 2 regular file\n\
                      /copied/pipe 0:0 644 1 fifo\n/own 1:1 755 1 directory\n/own/su 1:1 4700 1 regular file\n";
        let said = fixture.run("test:1").await?;
        // How many names a directory has depends on the file system.
        equal(said.replace("/own 1:1 755 2", "/own 1:1 755 1").as_str(), expect)?;
        // An archive of the context is unpacked by ADD alone.
        let tar = fixture.dir.join("context/files.tar");
        let mut archive = tar::Builder::new(std::fs::File::create(&tar)?);
        let mut header = tar::Header::new_gnu();
        header.set_size(2);
        header.set_mode(0o640);
        header.set_uid(5);
        header.set_gid(6);
        archive.append_data(&mut header, "d/.wh.x", &b"hi"[..])?;
        archive.finish()?;
        let file = format!(
            "{BASE}ADD files.tar /added/\nADD --unpack=false files.tar /kept/\nCOPY files.tar /copied\n\
             CMD cat /added/d/.wh.x; stat -c '%u:%g %a' /added/d/.wh.x; ls /kept; wc -c </copied\n"
        );
        let built = fixture.build(&file).await?;
        // Such a name means a deletion in a layer, so no image can have it.
        let why = built.result.err().map(|error| error.to_string()).unwrap_or_default();
        holds(&why, why.contains("rename the file") && why.contains("ADD files.tar"))
    })
}

/// With a date for everything, another machine makes the same image.
fn the_same_again_elsewhere() -> Result<(), Failed> {
    with(async |fixture| {
        fixture.file("a", "a")?;
        let file = format!("{BASE}COPY a /x/\nRUN echo b > /x/b && mkdir -p /y/z\nWORKDIR /w\nENV A=1\n");
        let options = Options { newest: Some(1_700_000_000), ..fixture.options(&file)? };
        let one = build_in(&fixture.builder, &options).await.result?;
        let other = Builder::open(&fixture.dir.join("elsewhere"), &[])?;
        let again = build_in(&other, &options).await.result?;
        equal((&one.id, &one.manifest), (&again.id, &again.manifest))?;
        equal(one.created.as_str(), "2023-11-14T22:13:20Z")
    })
}

/// An image that was built is the base of another, with what it puts off to those who build on it.
fn on_others() -> Result<(), Failed> {
    with(async |fixture| {
        fixture.file("main", "source")?;
        let below = format!(
            "{BASE}ONBUILD COPY main /src/\nONBUILD RUN cat /src/main > /built\nLABEL a=1\nCMD [\"cat\", \"/built\"]\n"
        );
        let mut options = fixture.options(&below)?;
        options.names = vec!["below".into()];
        build_in(&fixture.builder, &options).await.result?;
        let built = fixture.build("FROM below\nLABEL b=2\n").await?;
        let record = built.result?;
        equal(
            built.steps.as_slice(),
            &["[1/3] FROM below", "[2/3] COPY main /src/", "[3/3] RUN cat /src/main > /built"].map(String::from),
        )?;
        equal(record.config.labels.len(), 2)?;
        equal(fixture.run("test:1").await?.as_str(), "source")?;
        // What was put off is done once.
        let built = fixture.build("FROM test:1\n").await?;
        equal(built.steps.as_slice(), &["[1/1] FROM test:1".to_owned()])?;
        let absent =
            fixture.build("FROM 127.0.0.1:1/none\n").await?.result.err().map(|e| e.to_string()).unwrap_or_default();
        holds(&absent, absent.starts_with("Dockerfile:1: pulling 127.0.0.1:1/none"))
    })
}

/// The same layer lies on different ones, here and where the archive is unpacked.
fn a_linked_copy_hides_nothing() -> Result<(), Failed> {
    with(async |fixture| {
        fixture.file("a", "a")?;
        let file = format!(
            "{BASE}RUN mkdir -p /d/e && echo old >/d/e/old && ln -s /d /l\n\
             FROM base\nCOPY --link a /d/e/a\nCOPY --link a /l/\nRUN ls /d/e /l > /seen\nCMD cat /seen && ls /d/e /l\n"
        );
        let built = fixture.build(&file).await?;
        built.result?;
        equal(fixture.run("test:1").await?.as_str(), &"/d/e:\na\nold\n\n/l:\na\n".repeat(2))?;
        // Without a link below it, the step is the same, and known.
        let built = fixture.build(&format!("{BASE}COPY --link a /d/e/a\n")).await?;
        equal(built.steps.last().map(String::as_str), Some("[base 4/4] COPY --link a /d/e/a CACHED"))
    })
}

fn layers_have_an_end() -> Result<(), Failed> {
    with(async |fixture| {
        fixture.file("a", "a")?;
        let copies: String = (0..130).map(|n| format!("COPY a /{n}\n")).collect();
        let built = fixture.build(&format!("FROM scratch\n{copies}")).await?;
        let why = built.result.err().map(|error| error.to_string()).unwrap_or_default();
        holds(
            &why,
            why.starts_with("Dockerfile:129: the image has more than 127 layers") && why.ends_with("COPY a /127"),
        )
    })
}

fn nothing_but_words() -> Result<(), Failed> {
    with(async |fixture| {
        let built = fixture.build("FROM scratch\nCMD [\"/a\"]\n").await?;
        equal(built.result?.config.cmd.as_slice(), &["/a".to_owned()])
    })
}

fn for_another_platform() -> Result<(), Failed> {
    with(async |fixture| {
        let foreign = async |file: &str| {
            let options = Options { platform: Some("linux/s390x".into()), ..fixture.options(file)? };
            Ok::<_, Failed>(build_in(&fixture.builder, &options).await.result)
        };
        let (own, store) = (fixture.build(BASE).await?.result?, fixture.builder.images());
        let file = "FROM --platform=$BUILDPLATFORM test:1 AS make\nARG TARGETARCH\nRUN touch /for-$TARGETARCH\n\
                    FROM scratch\nCOPY --from=make /for-s390x /\n";
        let made = foreign(file).await??;
        equal(store.configuration(&made.id)?["architecture"].as_str(), Some("s390x"))?;
        // One name, and an image for each platform.
        equal(foreign("FROM test:1\nENV A=1\n").await??.layers, made.layers)?;
        equal(store.resolve("test:1").map(|image| image.id), Some(own.id))?;
        let said = foreign("FROM test:1 AS a\nFROM a\nRUN true\n").await?.err().ok_or("it ran")?.to_string();
        holds(&said, said.contains(":3: ") && said.contains("runs nothing for linux/s390x"))
    })
}
