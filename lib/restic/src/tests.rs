//! Snapshots of changing trees in a storage in memory, compared with their originals by GNU tar.

use crate::*;
use bytes::Bytes;
use parking_lot::Mutex;
use skiff_test_support::{TempDir, temp_dir};
use skiff_tree::{Pass, Pause, pack, piped, unpack};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

const FINGERPRINT: &str = "tar --create --sparse --sparse-version=0.0 --sort=name --format=posix --numeric-owner --xattrs \
                           --pax-option=delete=atime,delete=ctime,exthdr.name=header,exthdr.mtime=0 . | cksum";
const MIB: usize = 1 << 20;

#[derive(Default)]
struct Memory {
    files: Mutex<BTreeMap<String, Bytes>>,
    /// Writes to this directory fail.
    broken: Mutex<Option<&'static str>>,
}

impl Storage for Memory {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let files = self.files.lock();
        let found = files.iter().filter(|(path, _)| path.starts_with(dir));
        Ok(found.map(|(path, bytes)| (path.rsplit('/').next().unwrap().into(), bytes.len() as u64)).collect())
    }

    fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        let slice = |bytes: &Bytes| bytes.slice(range.start as usize..bytes.len().min(range.end as usize));
        Ok(self.files.lock().get(path).map(slice))
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        if self.broken.lock().is_some_and(|dir| path.starts_with(dir)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.files.lock().insert(path.into(), parts.concat().into());
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.files.lock().remove(path);
        Ok(())
    }
}

fn sh(dir: &Path, script: &str) -> String {
    let output = std::process::Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

struct Volume {
    dir: TempDir,
    root: PathBuf,
    storage: Arc<Memory>,
    parent: Option<String>,
    /// The scripts that run just before a pause and just after it.
    around_pause: [&'static str; 2],
    spare_bytes: usize,
    at_pause: RefCell<String>,
}

impl Pause for Volume {
    fn scratch(&self) -> io::Result<(&Path, u64)> {
        Ok((self.dir.path(), self.spare_bytes as u64))
    }

    fn begin(&self) -> Box<dyn FnOnce() -> bool + '_> {
        self.at_pause.replace(sh(&self.root, &format!("{}\n{FINGERPRINT}", self.around_pause[0])));
        Box::new(|| sh(&self.root, self.around_pause[1]).is_empty())
    }
}

impl Volume {
    fn new(script: &str) -> Volume {
        let dir = temp_dir("restic");
        sh(dir.path(), &format!("mkdir volume; cd volume; {script}"));
        let root = dir.path().join("volume");
        let at_pause = RefCell::default();
        Volume { dir, root, storage: Arc::default(), parent: None, around_pause: [""; 2], spare_bytes: MIB, at_pause }
    }

    fn repository(&self) -> Repository {
        Repository::new(self.storage.clone(), Password("password".into()))
    }

    fn save(&self) -> io::Result<Saved> {
        let options = SaveOptions { parent: self.parent.clone(), ..SaveOptions::default() };
        self.repository().save(&|| Pass::list(&self.root, SystemTime::now(), Arc::new(|| Ok(()))), Some(self), &options)
    }

    /// Returns the fingerprint of the restored tree.
    fn restore(&self, id: &str) -> io::Result<String> {
        let repository = self.repository();
        let target = temp_dir("restored");
        let root = target.path().join("volume");
        piped(|output| pack(output, |packer| repository.read(id, packer)), |input| unpack(input, &root, &|| Ok(())))?;
        Ok(sh(&root, FINGERPRINT))
    }

    #[track_caller]
    fn round_trip(&mut self) -> String {
        let id = self.save().unwrap().id;
        assert_eq!(self.restore(&id).unwrap(), *self.at_pause.borrow());
        self.parent.insert(id).clone()
    }

    fn stored_mib(&self) -> usize {
        self.storage.files.lock().values().map(Bytes::len).sum::<usize>() / MIB
    }
}

#[test]
fn a_snapshot_is_the_tree_at_the_pause_with_or_without_a_spool() {
    for spare_bytes in [MIB, 0] {
        let mut volume = Volume::new(
            r#"head -c 3000000 /dev/urandom >table; mkdir -m 3750 dir empty; echo 1 >dir/a; ln dir/a dir.link; mkfifo pipe
            ln -s "$(printf '//\377/')" "$(printf 'a\n"\\\377')"; touch -d '1960-01-01 00:00:00.25' old; chmod 4711 old"#,
        );
        volume.spare_bytes = spare_bytes;
        volume.around_pause = [
            "echo x | dd of=table bs=1M seek=1 conv=notrunc; echo y >>table; mv dir moved; echo 2 >dir",
            "echo z | dd of=table conv=notrunc; truncate -s 2M table; rm -r moved",
        ];
        volume.round_trip();

        volume.around_pause = [""; 2];
        volume.round_trip();
        assert_eq!(volume.storage.list(SNAPSHOTS).unwrap().len(), 2);
    }
}

#[test]
fn holes_are_not_read_and_a_deep_tree_is_restored() {
    for spare_bytes in [MIB, 0] {
        // Whole blocks are written, so that the original and its copy have the same holes.
        let mut volume = Volume::new(
            "truncate -s 8T empty image; ln image linked; mkdir -p $(yes d/ | head -n 320 | tr -d '\\n')
            for at in 0 1 9000000; do dd if=/dev/urandom of=image bs=256K count=1 seek=$at conv=notrunc; done",
        );
        volume.spare_bytes = spare_bytes;
        volume.around_pause = ["dd if=/dev/urandom of=image bs=256K count=1 seek=77 conv=notrunc", "rm linked"];
        volume.round_trip();

        volume.around_pause = [""; 2];
        volume.round_trip();
        assert!(volume.stored_mib() < 3);
    }
}

#[test]
fn files_that_differ_only_in_their_inode_are_read_again() {
    let mut volume = Volume::new("mkdir a b; for n in 1 2 3 4 5; do echo a >a/$n; echo b >b/$n; done");
    volume.round_trip();
    sh(&volume.root, "mv a c; mv b a; mv c b");
    volume.round_trip();
}

#[test]
fn an_interrupted_backup_stores_no_snapshot_and_its_packs_are_used() {
    let mut volume = Volume::new("head -c 3M /dev/urandom >table");
    for dir in [PACKS, "index", SNAPSHOTS] {
        *volume.storage.broken.lock() = Some(dir);
        assert_eq!(volume.save().unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(volume.storage.list(SNAPSHOTS).unwrap(), []);
    }

    *volume.storage.broken.lock() = None;
    volume.round_trip();
    assert_eq!(volume.stored_mib(), 3);
}

#[test]
fn a_prune_frees_only_what_no_snapshot_needs() {
    let mut volume = Volume::new("head -c 3M /dev/urandom >old");
    let old = volume.round_trip();
    sh(&volume.root, "rm old; head -c 1M /dev/urandom >new");
    let new = volume.round_trip();

    volume.repository().prune(true).unwrap();
    assert_eq!(volume.stored_mib(), 4);

    volume.storage.remove(&format!("{SNAPSHOTS}/{old}")).unwrap();
    volume.repository().prune(false).unwrap();
    assert_eq!(volume.stored_mib(), 1);
    assert_eq!(volume.restore(&new).unwrap(), *volume.at_pause.borrow());
}

#[test]
fn a_reader_does_without_damaged_metadata_and_a_backup_rebuilds_it_once_it_is_removed() {
    type Damaging = fn(&[u8]) -> Vec<u8>;
    let damages: [Damaging; 4] = [
        |_| Vec::new(),
        |_| b"a few bytes of a text".into(),
        |bytes| bytes[..bytes.len() - 1].into(),
        |bytes| [&[!bytes[0]], &bytes[1..]].concat(),
    ];
    let mut volume = Volume::new("echo 1 >table");
    let id = volume.round_trip();

    for kind in [CONFIG, INDEX, SNAPSHOTS] {
        let files = volume.storage.files.lock().clone();
        let (path, intact) = files.iter().find(|(path, _)| path.starts_with(kind)).unwrap();
        for damage in damages {
            volume.storage.write(path, vec![damage(intact).into()]).unwrap();
            let repository = volume.repository();
            match pack(&mut io::sink(), |packer| repository.read(&id, packer)) {
                Ok(()) => assert!(kind != SNAPSHOTS && repository.was_rebuilt()),
                Err(error) => assert!(error.to_string().contains("`snapshots` is damaged"), "{kind}: {error}"),
            }
            assert_eq!(volume.repository().has_damaged_config().unwrap(), kind == CONFIG);
        }

        if kind != SNAPSHOTS {
            volume.storage.files.lock().retain(|other, _| other != path && !other.starts_with(KEYS));
            volume.repository().prepare().unwrap();
            assert_eq!(volume.restore(&id).unwrap(), *volume.at_pause.borrow());
            assert_eq!(volume.storage.list(KEYS).unwrap().len(), 1);
        }
    }
}

#[test]
fn only_the_snapshots_that_need_a_deleted_file_are_incomplete() {
    let mut volume = Volume::new("echo 1 >old");
    let old = volume.round_trip();
    let old_files = volume.storage.files.lock().clone();
    sh(&volume.root, "rm old; echo 2 >new");
    let new = volume.round_trip();
    let all_files = volume.storage.files.lock().clone();

    for path in old_files.keys() {
        volume.storage.remove(path).unwrap();
        let before = volume.storage.files.lock().clone();
        let is_needed = path.starts_with(PACKS) || path.starts_with(SNAPSHOTS);

        let incomplete = volume.repository().incomplete(&[&old, &new]).unwrap();
        assert_eq!(Vec::from_iter(incomplete), Vec::from_iter(is_needed.then(|| old.clone())), "{path}");
        assert_eq!(volume.restore(&old).is_err(), is_needed, "{path}");
        assert_eq!(std::mem::replace(&mut *volume.storage.files.lock(), all_files.clone()), before);
    }
}

#[test]
fn damage_is_detected_and_the_next_backup_replaces_lost_packs() {
    let mut volume = Volume::new("mkdir dir; head -c 1M /dev/urandom >dir/table");
    volume.round_trip();
    let first_packs = volume.storage.list(PACKS).unwrap();
    sh(&volume.root, "echo 1 >new");
    let id = volume.round_trip();

    for (name, _) in first_packs {
        let path = format!("{PACKS}/{}/{name}", &name[..2]);
        let mut damaged = volume.storage.files.lock()[&path].to_vec();
        damaged[20] ^= 1;
        volume.storage.write(&path, vec![damaged.into()]).unwrap();
        assert!(volume.restore(&id).is_err());

        volume.storage.remove(&path).unwrap();
        volume.around_pause = ["echo 2 >>new", ""];
        volume.round_trip();
    }
}
