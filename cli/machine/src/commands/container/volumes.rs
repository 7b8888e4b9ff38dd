//! The mounts of `skiff run`: `-v`, `--mount` and `--tmpfs`. Source: Docker's manual, "Storage".

use anyhow::{Context as _, bail, ensure};
use skiff_operations::docker_flags::bytes;
use skiff_runtime::{ImageRecord, ImageStore, Mount, Tmpfs};
use std::path::{Path, PathBuf};

/// One mount of a container.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Volume {
    kind: Kind,
    /// Its `source` is set only for [`Kind::Bind`].
    mount: Mount,
    /// Do not fill an empty volume from the image.
    no_copy: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
enum Kind {
    Bind,
    Named(String),
    /// A volume that is removed with the container.
    #[default]
    Anonymous,
    Tmpfs {
        size_bytes: u64,
        mode: u32,
    },
}

impl Volume {
    fn new(kind: &str, source: &str, target: &str) -> anyhow::Result<Volume> {
        let clean = skiff_runtime::clean(Path::new(target));
        ensure!(target.starts_with('/') && clean != Path::new(""), "the target must be an absolute path below /");

        let mut mount = Mount { target: format!("/{}", clean.display()), default_devices: true, ..Mount::default() };
        let kind = match (kind, source) {
            ("volume", "") => Kind::Anonymous,
            ("volume", name) if !name.contains('/') && !name.starts_with('.') => Kind::Named(name.to_owned()),
            ("volume", _) => bail!("{source:?} is not a volume name; for a path, use type=bind"),
            ("bind", "") => bail!("a bind mount needs a source"),
            ("bind", path) => {
                ensure!(!path.starts_with("~/"), "the shell did not expand ~; write $HOME");
                mount.source = std::path::absolute(path)?;
                Kind::Bind
            }
            ("tmpfs", "") => {
                mount.no_exec = true;
                mount.no_suid = true;
                Kind::Tmpfs { size_bytes: 0, mode: 0o1777 }
            }
            _ => bail!("the type must be bind, volume, or tmpfs without a source"),
        };
        Ok(Volume { kind, mount, no_copy: false })
    }

    /// Parses `-v [SOURCE:]TARGET[:OPTIONS]`. A source without a slash is a named volume.
    pub fn of_volume_flag(text: &str) -> anyhow::Result<Volume> {
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [target] => ("", target, ""),
            [source, target] if !source.is_empty() => (source, target, ""),
            [source, target, options] if !source.is_empty() => (source, target, options),
            _ => bail!("expected [SOURCE:]TARGET[:OPTIONS]"),
        };
        let kind = if source.contains('/') || source.starts_with('.') { "bind" } else { "volume" };
        Volume::new(kind, source, target)?.with_options(options.split(',').map(pair))
    }

    /// Parses `--tmpfs TARGET[:OPTIONS]`.
    pub fn of_tmpfs_flag(text: &str) -> anyhow::Result<Volume> {
        let (target, options) = text.split_once(':').unwrap_or((text, ""));
        Volume::new("tmpfs", "", target)?.with_options(options.split(',').map(pair))
    }

    /// Parses `--mount type=TYPE,source=SOURCE,target=TARGET`. Unlike `-v`, it creates no host directory.
    pub fn of_mount_flag(text: &str) -> anyhow::Result<Volume> {
        let mut options: Vec<_> = text.split(',').map(pair).collect();
        let mut take =
            |keys: &[&str]| options.extract_if(.., |(key, _)| keys.contains(key)).last().map(|(_, value)| value);
        let kind = take(&["type"]).unwrap_or("volume");
        let source = take(&["source", "src"]).unwrap_or_default();
        let target = take(&["target", "destination", "dst"]).context("target is not set")?;

        let volume = Volume::new(kind, source, target)?;
        ensure!(volume.kind != Kind::Bind || volume.mount.source.exists(), "the source {source} does not exist");
        volume.with_options(options.into_iter())
    }

    fn with_options<'t>(mut self, options: impl Iterator<Item = (&'t str, &'t str)>) -> anyhow::Result<Volume> {
        for (key, value) in options {
            let is_enabled = || match value.to_ascii_lowercase().as_str() {
                "" | "true" | "1" => Ok(true),
                "false" | "0" => Ok(false),
                _ => bail!("{key}={value} is neither true nor false"),
            };

            match (if key == "bind-propagation" { value } else { key }, &mut self.kind) {
                ("ro" | "readonly", _) => self.mount.read_only = is_enabled()?,
                ("nocopy" | "volume-nocopy", _) => self.no_copy = is_enabled()?,
                ("exec" | "noexec", _) => self.mount.no_exec = key == "noexec",
                ("suid" | "nosuid", _) => self.mount.no_suid = key == "nosuid",
                ("noatime", _) => self.mount.no_atime = true,
                ("slave" | "rslave", Kind::Bind) => self.mount.host_to_container = true,
                ("shared" | "rshared", Kind::Bind) => self.mount.bidirectional = true,
                ("volume-subpath", Kind::Named(_)) => self.mount.sub_path = value.to_owned(),
                ("size" | "tmpfs-size", Kind::Tmpfs { size_bytes, .. }) => *size_bytes = bytes(value)?,
                ("mode" | "tmpfs-mode", Kind::Tmpfs { mode, .. }) => *mode = u32::from_str_radix(value, 8)?,
                ("nodev", _) => self.mount.default_devices = false,
                // Defaults, SELinux labels, which containers do not have, and hints for macOS.
                ("" | "rw" | "private" | "rprivate" | "z" | "Z", _) => {}
                ("cached" | "delegated" | "consistent" | "consistency", _) => {}
                ("volume-driver", _) if value == "local" => {}
                _ => bail!("the option {key:?} is not supported for this mount"),
            }
        }
        Ok(self)
    }
}

fn pair(option: &str) -> (&str, &str) {
    option.split_once('=').unwrap_or((option, ""))
}

/// The mounts of one container with their host paths, parents first.
pub struct Volumes(Vec<Volume>);

impl Volumes {
    /// `named_dir` is the directory of named volumes, and `container_dir` is one that is removed with the container.
    pub fn new(mut volumes: Vec<Volume>, named_dir: &Path, container_dir: &Path) -> anyhow::Result<Volumes> {
        volumes.sort_by_key(|volume| PathBuf::from(&volume.mount.target));
        if let Some(pair) =
            volumes.windows(2).find(|pair| pair[0].mount.target == pair[1].mount.target && pair[0] != pair[1])
        {
            bail!("{} is the target of two mounts", pair[0].mount.target);
        }

        for (index, volume) in volumes.iter_mut().enumerate() {
            match &volume.kind {
                Kind::Bind => {}
                Kind::Named(name) => volume.mount.source = named_dir.join(name),
                Kind::Anonymous | Kind::Tmpfs { .. } => {
                    volume.mount.source = container_dir.join(format!("own-volume-{index}"))
                }
            }
        }
        Ok(Volumes(volumes))
    }

    pub fn mounts(&self) -> Vec<Mount> {
        self.0.iter().map(|volume| volume.mount.clone()).collect()
    }

    pub fn tmpfs(&self) -> Vec<Tmpfs> {
        let mount_of = |volume: &Volume| match volume.kind {
            Kind::Tmpfs { size_bytes, mode } => {
                Some(Tmpfs { path: volume.mount.source.clone(), size_bytes, mode, page_bytes: 0 })
            }
            _ => None,
        };
        self.0.iter().filter_map(mount_of).collect()
    }

    /// Creates missing directories. An empty volume gets the files, owner and mode of the image's directory.
    pub fn create(&self, store: &ImageStore, image: &ImageRecord) -> anyhow::Result<()> {
        for Volume { kind, mount, no_copy } in &self.0 {
            if !mount.source.exists() {
                std::fs::create_dir_all(&mount.source)
                    .with_context(|| format!("creating {}", mount.source.display()))?;
            }
            if matches!(kind, Kind::Named(_) | Kind::Anonymous) && !no_copy && mount.sub_path.is_empty() {
                store.copy_up(image.id.as_str(), &mount.target, &mount.source)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_three_flags_and_mounts_parents_first() {
        let requested = vec![
            Volume::of_volume_flag("/data:/a/b/:ro,z").unwrap(),
            Volume::of_volume_flag("/cache").unwrap(),
            Volume::of_mount_flag("src=kept,dst=/a,readonly=false").unwrap(),
            Volume::of_tmpfs_flag("/run:exec,size=1m,mode=755").unwrap(),
        ];
        let volumes = Volumes::new(requested, Path::new("/named"), Path::new("/own")).unwrap();
        let describe = |mount: Mount| format!("{} {} {}", mount.source.display(), mount.target, mount.read_only);
        let expected = [
            "/named/kept /a false",
            "/data /a/b true",
            "/own/own-volume-2 /cache false",
            "/own/own-volume-3 /run false",
        ];

        assert_eq!(volumes.mounts().into_iter().map(describe).collect::<Vec<_>>(), expected);
        let tmpfs = Tmpfs { path: "/own/own-volume-3".into(), size_bytes: 1 << 20, mode: 0o755, page_bytes: 0 };
        assert_eq!(volumes.tmpfs(), [tmpfs]);
    }

    #[test]
    fn rejects_invalid_mounts() {
        for bad in ["data", "/a:b", "a:/b:x", ":/b", "a:/", "~/a:/b", "a:/b:ro:z"] {
            assert!(Volume::of_volume_flag(bad).is_err(), "{bad}");
        }

        for bad in
            ["type=bind,src=/none/a,dst=/b", "src=../a,dst=/b", "src=a", "src=a,dst=/b,ro=maybe", "type=x,dst=/b"]
        {
            assert!(Volume::of_mount_flag(bad).is_err(), "{bad}");
        }

        let duplicates = ["a:/b", "c:/b/"].map(|text| Volume::of_volume_flag(text).unwrap());
        assert!(Volumes::new(duplicates.into(), Path::new("/"), Path::new("/")).is_err());
    }
}
