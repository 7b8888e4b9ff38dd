//! Trees of generated depth and width, with holes, links and odd names, compared with a model of what was created.

use crate::{DEPTH_MAX, Handle, Pass, Pause, Receiver, Sender, Step, Walk};
use crate::{archive, pack, remove_dir_all, unpack, usage};
use skiff_test_support::{Random, temp_dir};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

const TIB: u64 = 1 << 40;

/// What a generated tree has.
#[derive(Default)]
struct Model {
    inodes: u64,
    files: Vec<Written>,
}

struct Written {
    path: PathBuf,
    size: u64,
    links: u64,
    /// The offsets of the bytes that are not zero.
    marks: Vec<u64>,
}

fn odd_name(random: &mut Random, number: u64) -> OsString {
    let start: &[u8] = random.choose(&[&b""[..], b"..", b"-", b"\n\xff\\", b".wh.", &[b'n'; 250]]);
    OsString::from_vec([start, number.to_string().as_bytes()].concat())
}

fn descend(dir: &Handle, name: &OsStr) -> Handle {
    fs::create_dir(dir.path().join(name)).unwrap();
    dir.child(name).unwrap().unwrap()
}

/// Creates `depth` nested directories. The last one and a few others get up to `width` further names.
fn generate(root: &Path, random: &mut Random, depth: u64, width: u64) -> Model {
    fs::create_dir(root).unwrap();
    let mut model = Model { inodes: 1, ..Model::default() };
    let mut dir = Handle::open_dir(root).unwrap();
    let mut path = PathBuf::new();

    for level in (0..=depth).rev() {
        let count = if level == 0 || random.below(depth) < 3 { random.between(width / 2, width) } else { 0 };
        for number in 1..=count {
            let name = odd_name(random, number);
            model.files.extend(create(&dir.path().join(&name), path.join(name), root, random));
        }
        model.inodes += count;

        if level > 0 {
            let name = if random.below(depth) < 30 { odd_name(random, 0) } else { "d".into() };
            dir = descend(&dir, &name);
            path.push(name);
            model.inodes += 1;
        }
    }
    model
}

fn create(place: &Path, path: PathBuf, root: &Path, random: &mut Random) -> Option<Written> {
    match random.below(4) {
        0 => return fs::create_dir(place).map(|()| None).unwrap(),
        1 => return symlink(root.parent().unwrap(), place).map(|()| None).unwrap(),
        _ => {}
    }

    let size = random.choose(&[0, 1, 5000, TIB, 4 * TIB + 7]);
    let offsets = [0, size.saturating_sub(1), random.below(size)];
    let marks: Vec<_> = offsets.into_iter().filter(|_| size > 0 && random.one_in(3)).collect();
    let file = File::create_new(place).unwrap();
    file.set_len(size).unwrap();
    marks.iter().for_each(|offset| file.write_all_at(b"x", *offset).unwrap());

    let links = random.choose(&[1, 1, 3]);
    for _ in 1..links {
        fs::hard_link(place, root.join(format!("link-{}", random.next_u64()))).unwrap();
    }
    Some(Written { path, size, links, marks })
}

#[track_caller]
fn assert_has(root: &Path, model: &Model, seed: u64) {
    let measured = usage(root).unwrap();
    assert_eq!(measured.files, model.inodes, "seed {seed}");
    assert!(measured.bytes < model.inodes << 20, "seed {seed}: holes take space");

    for written in &model.files {
        let handle = Handle::open_dir(root).unwrap().descendant(&written.path).unwrap().unwrap();
        let file = File::open(handle.path()).unwrap();
        let metadata = file.metadata().unwrap();
        assert_eq!((metadata.len(), metadata.nlink()), (written.size, written.links), "seed {seed}");

        let neighbours = written.marks.iter().flat_map(|offset| [*offset, offset + 1, offset / 2]);
        for offset in neighbours.filter(|offset| *offset < written.size) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset).unwrap();
            assert_eq!(byte == *b"x", written.marks.contains(&offset), "seed {seed}, offset {offset}");
        }
    }
}

/// Runs a function at the start of the pause.
struct Before<'a>(&'a Path, &'a dyn Fn());

impl Pause for Before<'_> {
    fn scratch(&self) -> io::Result<(&Path, u64)> {
        Ok((self.0, u64::MAX))
    }

    fn begin(&self) -> Box<dyn FnOnce() -> bool + '_> {
        self.1();
        Box::new(|| true)
    }
}

fn list(root: &Path, settled_before: SystemTime) -> io::Result<Pass> {
    Pass::list(root, settled_before, Arc::new(|| Ok(())))
}

fn back_up_and_restore(first: &Pass, target: &Path, change: &dyn Fn()) {
    let mut tar = Vec::new();
    archive::write(first, &Before(target.parent().unwrap(), change), &mut tar).unwrap();

    let mut stream = Vec::new();
    pack(&mut stream, |packer| skiff_tree_format::archive::read(&mut &tar[..], packer)).unwrap();
    unpack(&mut &stream[..], target, &|| Ok(())).unwrap();
}

/// A recursive function overflows this stack within a few hundred levels.
fn on_small_stack(test: fn()) {
    std::thread::Builder::new().stack_size(128 << 10).spawn(test).unwrap().join().unwrap();
}

#[test]
fn a_tree_of_any_depth_is_measured_and_removed() {
    on_small_stack(|| {
        for (seed, (depth, width)) in (0..).zip([(0, 400), (15, 8), (16, 8), (17, 8), (70, 40), (2500, 8)]) {
            let dir = temp_dir("shape");
            let root = dir.path().join("root");
            fs::write(dir.path().join("outside"), "kept").unwrap();
            let model = generate(&root, &mut Random::new(seed), depth, width);

            assert_has(&root, &model, seed);
            remove_dir_all(&root).unwrap();
            assert_eq!(Handle::open_dir(dir.path()).unwrap().names().unwrap(), ["outside"], "seed {seed}");
        }
    });
}

#[test]
fn moves_and_archives_keep_the_shape_and_skip_holes() {
    on_small_stack(|| {
        for seed in 0..5 {
            let dir = temp_dir("shape");
            let [source, moved, restored] = ["source", "moved", "restored"].map(|name| dir.path().join(name));
            let mut random = Random::new(seed);
            let depth = if seed == 0 { 300 } else { random.below(40) };
            let model = generate(&source, &mut random, depth, 6);

            let mut stream = Vec::new();
            Sender::new(&source).send(true, &mut stream).unwrap();
            Receiver::new(&moved).receive(&mut &stream[..], &|| Ok(())).unwrap();
            assert_has(&moved, &model, seed);

            // No file counts as settled, so the second pass spools them all.
            back_up_and_restore(&list(&source, SystemTime::UNIX_EPOCH).unwrap(), &restored, &|| ());
            assert_has(&restored, &model, seed);
            remove_dir_all(dir.path()).unwrap();
        }
    });
}

#[test]
fn a_copy_of_a_tree_beyond_the_depth_limit_fails_with_the_cause() {
    on_small_stack(|| {
        let dir = temp_dir("shape");
        let root = dir.path().join("root");
        generate(&root, &mut Random::new(0), DEPTH_MAX as u64 + 1, 0);

        let errors = [list(&root, SystemTime::now()).err(), Sender::new(&root).send(true, &mut io::sink()).err()];
        remove_dir_all(root).unwrap();
        for error in errors.map(|error| error.unwrap().to_string()) {
            assert!(error.contains("nested more than 2048 deep") && error.len() < 400, "{error}");
        }
    });
}

#[test]
fn a_pass_reads_a_bounded_amount_of_holes_and_links() {
    let dir = temp_dir("shape");
    fs::write(dir.path().join("linked"), vec![1; 4 << 20]).unwrap();
    for number in 0..500 {
        fs::hard_link(dir.path().join("linked"), dir.path().join(format!("link-{number}"))).unwrap();
        File::create(dir.path().join(format!("sparse-{number}"))).unwrap().set_len(100 << 20).unwrap();
    }

    let pass = list(dir.path(), SystemTime::now()).unwrap();
    assert_eq!(pass.entries().map(|entry| entry.content_bytes()).sum::<u64>(), (1 << 30) + (4 << 20));
}

#[test]
fn a_further_link_that_a_rename_makes_the_first_gets_the_content() {
    let dir = temp_dir("shape");
    let [source, restored] = ["source", "restored"].map(|name| dir.path().join(name));
    fs::create_dir_all(source.join("a")).unwrap();
    let file = File::create(source.join("a/file")).unwrap();
    file.write_all_at(b"x", TIB).unwrap();
    fs::hard_link(source.join("a/file"), source.join("b")).unwrap();

    let first = list(&source, SystemTime::now() + Duration::from_secs(60)).unwrap();
    back_up_and_restore(&first, &restored, &|| fs::rename(source.join("a"), source.join("c")).unwrap());

    let written = Written { path: "b".into(), size: TIB + 1, links: 2, marks: vec![TIB] };
    assert_has(&restored, &Model { inodes: 3, files: vec![written] }, 0);
}

#[test]
fn a_pass_stops_listing_and_reading_when_its_check_fails() {
    let dir = temp_dir("shape");
    fs::write(dir.path().join("file"), vec![1; 2 << 20]).unwrap();
    let list_with = |checks: u32| {
        let done = AtomicU32::new(0);
        let check =
            move || if done.fetch_add(1, Ordering::Relaxed) < checks { Ok(()) } else { Err(io::Error::other("left")) };
        Pass::list(dir.path(), SystemTime::now(), Arc::new(check))
    };

    assert_eq!(list_with(0).err().unwrap().to_string(), "left");
    let error = io::copy(&mut list_with(5).unwrap().reader(1), &mut io::sink()).unwrap_err();
    assert_eq!(error.to_string(), "\"/file\": left");
}

#[test]
fn a_walk_does_not_climb_out_through_a_directory_that_was_moved() {
    for seed in 0..10 {
        let dir = temp_dir("shape");
        let mut random = Random::new(seed);
        let level = |depth: u64| (0..depth).fold(dir.path().join("root"), |path, _| path.join("d"));
        fs::create_dir_all(level(40)).unwrap();
        let ids: Vec<_> = (0..=40).map(|depth| Handle::open(&level(depth)).unwrap().id().unwrap()).collect();

        let mut walk = Walk::default();
        walk.enter(OsString::new(), Handle::open_dir(&level(0)).unwrap()).unwrap();
        let upper = random.between(1, 30);
        let mut parents = Vec::new();
        while let Some(step) = walk.step().unwrap() {
            match step {
                Step::Name(name) => {
                    let child = walk.dir().unwrap().child(&name).unwrap().unwrap();
                    walk.enter(name, child).unwrap();
                }
                Step::Left(_) => parents.push(walk.dir().and_then(Handle::id).ok()),
            }
            if walk.depth() == 41 {
                fs::rename(level(35), dir.path().join("lower")).unwrap();
                fs::rename(level(upper), dir.path().join("upper")).unwrap();
            }
        }

        // Each parent is the one that was entered, or is reported as lost. Those above the moves are found.
        assert_eq!(parents.len(), 41, "seed {seed}");
        for (depth, (found, id)) in (0..).zip(parents.iter().rev().skip(1).zip(&ids)) {
            assert!(*found == Some(*id) || found.is_none() && depth >= upper, "seed {seed}, depth {depth}");
        }
    }
}
