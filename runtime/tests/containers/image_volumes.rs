//! The `VOLUME` paths of images: directories of the host that start with the image's files.

use super::fixture::{Fixture, Test, ensure_that, equal, shell_image, with_fixture};
use libtest_mimic::Failed;
use skiff_runtime::{ContainerSpec, ImageConfig, Mount, PodSpec};
use std::fs;

pub const TESTS: &[Test] = &[
    ("image_volumes::can_hold_an_overlay", can_hold_an_overlay),
    ("image_volumes::hide_no_other_storage", hide_no_other_storage),
    ("image_volumes::belong_to_a_user_namespace", belong_to_a_user_namespace),
];

fn container(fixture: &Fixture, script: &str) -> Result<ContainerSpec, Failed> {
    let paths = ["/data", "/data/inner/", "relative", "/var/run", "/etc/group", "/claim/db"];
    let volumes = paths.map(|path| (path.to_owned(), serde_json::json!({}))).into();
    let image = shell_image()?.dir("/data", 0o2750).file("/data/inner/seed", "seed\n", 0o644);
    let image = image.config(ImageConfig { volumes, ..ImageConfig::default() });

    let image = image.build(fixture.runtime.images(), "localhost/volumes:1")?.id.to_string();
    Ok(ContainerSpec { image, ..fixture.container("c", script) })
}

fn can_hold_an_overlay() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("builder").await?;
        let script = "cat /data/inner/seed; stat -c %a /data; for d in /data /data/inner /relative /run; do
            cd $d; mkdir l u w m; mount -t overlay -o lowerdir=l,upperdir=u,workdir=w overlay m && touch m/x; done";
        let mut spec = container(fixture, script)?;
        spec.security.privileged = true;

        equal(fixture.run(&pod, spec).await?.1.as_str(), "seed\n2750\n")?;
        ensure_that("the volumes are on the host", pod.image_volumes_dir("c").exists())?;
        pod.remove_container("c").await?;
        ensure_that("the volumes are removed", !pod.image_volumes_dir("c").exists())?;
        Ok(pod.delete().await?)
    })
}

fn hide_no_other_storage() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let pod = fixture.pod("database").await?;
        let claim = fixture.dir.join("claim");
        fs::create_dir_all(claim.join("db"))?;
        let mut spec = container(fixture, "touch /claim/db/rows /data/kept")?;
        spec.mounts = vec![Mount { source: claim.clone(), target: "/claim".into(), ..Mount::default() }];

        for (id, volumes_in_layer) in [("pod", false), ("compose", true)] {
            fixture.run(&pod, ContainerSpec { id: id.into(), volumes_in_layer, ..spec.clone() }).await?;
            fs::remove_file(claim.join("db/rows"))?;
            equal(pod.upper_dir(id).join("data/kept").exists(), volumes_in_layer)?;
        }
        Ok(pod.delete().await?)
    })
}

fn belong_to_a_user_namespace() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        let spec = PodSpec { id: "mapped".into(), user_ranges: Some(fixture.dir.join("ranges")), ..PodSpec::default() };
        let pod = fixture.runtime.create_pod(spec).await?;

        let spec = container(fixture, "touch /data/x /relative/x; stat -c %u:%g /data/inner/seed /relative")?;
        equal(fixture.run(&pod, spec).await?.1.as_str(), "0:0\n0:0\n")?;
        Ok(pod.delete().await?)
    })
}
