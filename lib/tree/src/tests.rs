//! Copies of changing trees, compared with their originals by GNU tar.

use crate::{Pass, Pause, Receiver, Sender, pack, piped, unpack, usage};
use skiff_test_support::{Random, TempDir, temp_dir};
use skiff_tree_format::stream::{self, BLOCK_BYTES, Block, Change, FileType};
use std::cell::RefCell;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

const BLOCK: u64 = BLOCK_BYTES as u64;

struct Copy {
    source: PathBuf,
    target: PathBuf,
    sender: Sender,
    receiver: Receiver,
    _dir: TempDir,
}

impl Copy {
    fn new() -> Copy {
        let dir = temp_dir("tree");
        let source = dir.path().join("source");
        let target = dir.path().join("target");
        fs::create_dir(&source).unwrap();

        let mut sender = Sender::new(&source);
        sender.write_duration_max = Duration::from_millis(20);
        Copy { sender, receiver: Receiver::new(&target), source, target, _dir: dir }
    }

    fn send(&mut self) -> Vec<u8> {
        let mut stream = Vec::new();
        self.sender.send(false, &mut stream).unwrap();
        stream
    }

    fn receive(&mut self, mut stream: &[u8]) -> io::Result<()> {
        self.receiver.receive(&mut stream, &|| Ok(()))
    }

    /// Returns the length of the stream.
    fn pass(&mut self) -> u64 {
        let stream = self.send();
        self.receive(&stream).unwrap();
        stream.len() as u64
    }

    fn is_equal(&self) -> bool {
        archive(&self.source) == archive(&self.target)
    }
}

fn archive(dir: &Path) -> Vec<u8> {
    let options = "--create --sort=name --format=posix --numeric-owner --xattrs --xattrs-include=* \
                   --pax-option=delete=atime,delete=ctime,exthdr.name=header,exthdr.mtime=0 .";
    let output = std::process::Command::new("tar").args(options.split(' ')).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Waits until a new change gets a later time than all so far. That clock can lag behind the real one.
fn wait_for_tick() {
    let now = || temp_dir("tick").path().metadata().unwrap().modified().unwrap();
    let started = SystemTime::now();
    while now() <= started {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Attempts a random change, and returns whether the tree allowed it.
fn mutate(root: &Path, random: &mut Random) -> bool {
    let mut pick =
        || (0..=random.below(2)).fold(root.to_owned(), |path, _| path.join(random.pick(&["a", "b", "c", "é\n"])));
    let path = pick();
    let other = pick();
    let open = || File::options().read(true).write(true).create(true).truncate(false).open(&path);

    let result = match random.below(14) {
        0..=2 => {
            let bytes = vec![random.below(3) as u8; random.index(2 * BLOCK_BYTES)];
            open().and_then(|file| file.write_all_at(&bytes, random.below(3 * BLOCK)))
        }
        3 => open().and_then(|file| file.set_len(random.below(4 * BLOCK))),
        4 | 5 => fs::create_dir(path),
        6 => fs::remove_file(&path).or_else(|_| crate::remove_dir_all(path)),
        7 => fs::rename(path, other),
        8 => fs::hard_link(path, other),
        9 => std::os::unix::fs::symlink(random.pick(&["a", "missing/x"]), path),
        10 => fs::set_permissions(path, Permissions::from_mode(0o700 | random.below(0o10000) as u32)),
        11 => std::os::unix::fs::lchown(path, Some(random.below(3) as u32), Some(70)),
        12 => xattr::remove(&path, "user.note").or_else(|_| xattr::set(path, "user.note", b"text")),
        _ => nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).map_err(Into::into),
    };
    result.is_ok()
}

#[test]
fn each_pass_makes_the_copy_equal() {
    for seed in 0..12 {
        let mut random = Random::new(seed);
        let mut copy = Copy::new();

        for pass in 0..12 {
            let changes = (0..20).filter(|_| mutate(&copy.source, &mut random)).count();
            copy.pass();
            assert!(copy.is_equal(), "seed {seed}, pass {pass}, after {changes} changes");
        }
    }
}

#[test]
fn a_quiet_pass_repairs_passes_that_raced_with_a_writer() {
    for seed in 0..4 {
        let mut copy = Copy::new();
        copy.sender = Sender::new(&copy.source);
        let source = copy.source.clone();
        let is_done = AtomicBool::new(false);

        let streams = std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut random = Random::new(seed);
                while !is_done.load(Ordering::Relaxed) {
                    mutate(&source, &mut random);
                }
            });
            let send = |_| {
                let mut stream = Vec::new();
                copy.sender.send(true, &mut stream).map(|()| stream)
            };
            let streams: io::Result<Vec<_>> = (0..25).map(send).collect();
            is_done.store(true, Ordering::Relaxed);
            streams
        });

        streams.unwrap().iter().for_each(|stream| copy.receive(stream).unwrap());
        copy.pass();
        assert!(copy.is_equal(), "seed {seed}");
    }
}

#[test]
fn only_changed_blocks_are_sent_and_holes_stay() {
    let mut copy = Copy::new();
    let file = File::create(copy.source.join("table")).unwrap();
    file.write_all_at(&vec![1; 8 * BLOCK_BYTES], 1 << 36).unwrap();

    assert_eq!(copy.pass() / BLOCK, 8);
    assert_eq!(usage(&copy.target).unwrap().bytes / BLOCK, 8);
    assert!(copy.pass() < 100);

    file.write_all_at(b"2", (1 << 36) + BLOCK).unwrap();
    assert_eq!(copy.pass() / BLOCK, 1);
}

#[test]
fn a_write_to_a_mapped_page_that_was_dirty_is_found() {
    let mut copy = Copy::new();
    let file = File::create_new(copy.source.join("mapped")).unwrap();
    file.set_len(1).unwrap();
    // SAFETY: it creates a new mapping of an open file.
    let page = unsafe { libc::mmap(std::ptr::null_mut(), 1, libc::PROT_WRITE, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    assert_ne!(page, libc::MAP_FAILED);

    for value in 1..=2 {
        // SAFETY: the mapping has one writable byte, and is never removed.
        unsafe { page.cast::<u8>().write_volatile(value) };
        std::thread::sleep(copy.sender.write_duration_max * 2);
        wait_for_tick();
        copy.pass();
        assert_eq!(fs::read(copy.target.join("mapped")).unwrap(), [value]);
    }
}

#[test]
fn damage_and_missed_passes_are_detected() {
    let mut copy = Copy::new();
    fs::write(copy.source.join("file"), [1; 1000]).unwrap();
    let first = copy.send();
    let second = copy.send();

    let mut damaged = first.clone();
    damaged[500] = 2;
    assert!(copy.receive(&damaged).unwrap_err().to_string().contains("the copy differs"));
    assert!(copy.receive(&second).unwrap_err().to_string().contains("does not continue"));
    assert_eq!(copy.receive(&first[..first.len() - 1]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);

    copy.receive(&first).unwrap();
    copy.receive(&second).unwrap();
    assert!(copy.is_equal());
}

#[test]
fn a_stream_cannot_reach_outside_the_tree() {
    let mut copy = Copy::new();
    fs::write(copy.source.join("file"), "kept").unwrap();
    let before = archive(&copy.source);

    let create = |format, target: &str| Change::Create(FileType { format, device: 0, link_target: target.into() });
    let write = Change::Write(Block { offset: 0, length: 1 });
    let attempts = [
        ("../source/file", Change::Remove(())),
        ("to-dir/file", Change::Remove(())),
        ("to-dir/file", write.clone()),
        ("to-file", write),
        ("to-file", Change::SetAttributes(Default::default())),
        ("linked", Change::Link("to-dir/file".into())),
    ];

    for attempt in attempts {
        let setup = [
            ("", Change::Begin(0)),
            ("", create(libc::S_IFDIR, "")),
            ("to-dir", create(libc::S_IFLNK, "../source")),
            ("to-file", create(libc::S_IFLNK, "../source/file")),
        ];
        let mut stream = Vec::new();
        for (path, change) in setup.into_iter().chain([attempt]) {
            stream::write(&mut stream, path.as_bytes(), change).unwrap();
        }
        stream.push(b'x');

        assert!(copy.receive(&stream).is_err());
        assert!(archive(&copy.source) == before && !copy.target.join("linked").exists());
    }
}

/// Changes the tree before the pause and after it, and notes its state in between.
struct Busy<'a> {
    root: &'a Path,
    spare_bytes: u64,
    random: RefCell<Random>,
    paused: RefCell<Vec<u8>>,
}

impl Busy<'_> {
    fn change(&self) {
        for _ in 0..25 {
            mutate(self.root, &mut self.random.borrow_mut());
        }
    }
}

impl Pause for Busy<'_> {
    fn scratch(&self) -> io::Result<(&Path, u64)> {
        Ok((self.root.parent().unwrap(), self.spare_bytes))
    }

    fn begin(&self) -> Box<dyn FnOnce() -> bool + '_> {
        self.change();
        self.paused.replace(archive(self.root));
        Box::new(|| {
            self.change();
            true
        })
    }
}

#[test]
fn an_archive_has_the_tree_of_the_pause() {
    for (seed, spare_bytes) in (0..18).zip([u64::MAX, 2 * BLOCK, 0].into_iter().cycle()) {
        let copy = Copy::new();
        let busy =
            Busy { root: &copy.source, spare_bytes, random: Random::new(seed).into(), paused: Vec::new().into() };
        busy.change();
        fs::write(copy.source.join("n".repeat(200)), "a long name").unwrap();

        wait_for_tick();
        let first = Pass::list(&copy.source, SystemTime::now(), Arc::new(|| Ok(()))).unwrap();
        busy.change();
        let mut tar = Vec::new();
        assert!(crate::archive::write(&first, &busy, &mut tar).unwrap());

        let send =
            |output: &mut dyn io::Write| pack(output, |packer| skiff_tree_format::archive::read(&mut &tar[..], packer));
        piped(send, |input| unpack(input, &copy.target, &|| Ok(()))).unwrap();
        assert!(archive(&copy.target) == *busy.paused.borrow(), "seed {seed}");
    }
}

#[test]
fn a_pass_does_not_follow_a_link_that_has_replaced_a_directory() {
    let copy = Copy::new();
    fs::create_dir(copy.source.join("dir")).unwrap();
    fs::write(copy.source.join("dir/key"), "secret").unwrap();
    let pass = Pass::list(&copy.source, SystemTime::now(), Arc::new(|| Ok(()))).unwrap();

    fs::rename(copy.source.join("dir"), &copy.target).unwrap();
    std::os::unix::fs::symlink(&copy.target, copy.source.join("dir")).unwrap();
    assert_eq!(io::read_to_string(pass.reader(2)).unwrap(), "\0".repeat(6));
    assert!(pass.has_missed_files());
}
