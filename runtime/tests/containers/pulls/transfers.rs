//! Layers on their way: over connections that break, beside each other, and other than they were announced.

use std::io::{self, Read as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use libtest_mimic::Failed;
use skiff_runtime::image::{Digest, ImageName, Meter, Progress};

use super::server::{Answer, Image, Request, Server, answer, layer, raw};
use super::{Machine, below, block_on, fails};
use crate::fixture::{equal, holds};

/// A registry that is honest in all but the first of these layers.
fn except(layers: &[Vec<u8>], say: impl Fn(&Request, &[u8]) -> Answer + Send + Sync + 'static) -> Server {
    let (image, first) = (Image::of(layers), layers[0].clone());
    Server::plain(move |request| if request.is_for(&first) { say(request, &first) } else { image.answer(request) })
}

pub fn broken_downloads_go_on() -> Result<(), Failed> {
    const STEP: usize = 300_000;
    let layers = [layer("long", 5 * STEP)];
    for knows_ranges in [true, false] {
        let server = except(&layers, move |request, blob| {
            let (from, all) = (if knows_ranges { request.first() } else { 0 }, blob.len());
            let part = format!("206 Partial Content\r\nContent-Range: bytes {from}-{}/{all}", all - 1);
            let head = format!("{}\r\nContent-Length: {}", if from > 0 { &part } else { "200 OK" }, all - from);
            raw(&head, &blob[from..all.min(request.first() + STEP)])
        });
        let (machine, last) = (Machine::new()?, Mutex::default());
        let tell = |progress| *last.lock().unwrap() = progress;
        let manifest = block_on(machine.store.pull_packed(&ImageName::parse(&server.name())?, None, &tell))?;
        holds(
            "it is whole, and packed",
            machine.store.is_whole(&manifest) && below(&machine.store.layers_dir(), 1).is_empty(),
        )?;
        let asked: Vec<_> = server.heard().iter().filter(|one| one.is_for(&layers[0])).map(Request::first).collect();
        holds(&format!("each goes on from the last: {asked:?}"), asked.len() > 5 && asked.is_sorted_by(|a, b| a < b))?;
        let bytes = layers[0].len() as u64;
        equal(
            last.into_inner()?,
            Progress { layers: 1, layers_of_peers: 0, layers_total: 1, bytes, bytes_total: bytes },
        )?;
    }
    Ok(())
}

/// The layer that is asked for first is held back until the other one's file is there.
pub fn layers_are_unpacked_while_others_come() -> Result<(), Failed> {
    let machine = Machine::new()?;
    let (work, begun) = (machine.dir.join("tmp"), Instant::now());
    let server = except(&[layer("slow", 9000), layer("quick", 1), layer("quick", 1)], move |_, blob| {
        while !below(&work, 3).iter().any(|path| path.ends_with("quick")) {
            if begun.elapsed() > Duration::from_secs(50) {
                return answer("400 Bad Request", b"nothing was unpacked meanwhile");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        answer("200 OK", blob)
    });
    equal(machine.pull(&server.name(), None)?.layers.len(), 3)?;
    equal(below(&machine.store.layers_dir(), 2).len(), 2)?;
    equal(server.heard().iter().filter(|request| request.is_for(&layer("quick", 1))).count(), 1)
}

pub fn hostile_layers_leave_nothing() -> Result<(), Failed> {
    let (machine, layers) = (Machine::new()?, [layer("bad", 100_000)]);
    let check = |say: fn(&Request, &[u8]) -> Answer, words: &str| {
        fails(machine.pull(&except(&layers, say).name(), None), words)?;
        equal(machine.store.blob_bytes(&Digest::of(&layers[0])), None)?;
        equal(below(&machine.dir.join("tmp"), 2), Vec::new())
    };
    // Too long, or else not what was named: by where a piece happens to end.
    check(|_, _| Box::new(raw("200 OK", b"").chain(io::repeat(0))), "the registry sen")?;
    check(|_, blob| answer("200 OK", &blob[1..]), "by its manifest")?;
    check(|_, blob| raw("200 OK\r\nContent-Length: 99999999999", blob), "by its manifest")?;
    check(|_, blob| answer("200 OK", &vec![1; blob.len()]), "tampered")?;
    check(|_, blob| raw("200 OK", &blob[..9]), "again and again, after 9 of")?;
    check(|_, blob| answer("206 Partial Content\r\nContent-Range: bytes 9-/*", &blob[9..]), "from byte 0")?;
    check(|request, _| answer(&format!("302 Found\r\nLocation: {}", request.path()), b""), "too many redirects")?;
    // Refused by the rule that refuses metadata services; if it were dialled, it would be the loopback.
    check(|_, _| answer("302 Found\r\nLocation: http://0.0.0.0:1/", b""), "is not asked")?;
    check(|_, _| answer("401 No\r\nWWW-Authenticate: Bearer realm=\"http://0.0.0.0:1/\"", b""), "is not asked")?;
    let deep = Image::of(&vec![layer("one", 1); 128]).serve();
    fails(machine.pull(&deep.name(), None), "1 to 127 layers")?;
    holds("none of them was fetched", !deep.heard().iter().any(|request| request.is_for(&layer("one", 1))))?;
    fails(
        machine.pull(&Image::of(&[layer("good", 9000), layer(".wh...", 0)]).serve().name(), None),
        "unpack the layer",
    )?;
    equal((machine.store.list().len(), below(&machine.store.layers_dir(), 1).len()), (0, 0))?;
    machine.store.collect()?;
    equal(below(&machine.dir, 3), Vec::new())?;
    Ok(machine.pull(&Image::of(&layers).serve().name(), None).map(drop)?)
}

pub fn the_disk_is_not_filled() -> Result<(), Failed> {
    let (machine, server) = (Machine::new()?, Image::of(&[layer("large", 9 << 20)]).serve());
    machine.store.leave(u64::MAX);
    fails(machine.pull(&server.name(), None), "no space is left for images")?;
    // As with a bomb: there was room for it while it was packed.
    machine.store.leave(0);
    block_on(machine.store.pull_packed(&ImageName::parse(&server.name())?, None, &|_| {}))?;
    machine.store.leave(u64::MAX);
    fails(machine.pull(&server.name(), None), "--data-dir on a larger disk")?;
    equal(below(&machine.dir.join("tmp"), 2), Vec::new())
}

pub fn a_node_keeps_layers_once() -> Result<(), Failed> {
    let (node, server, base) = (Machine::new()?, Machine::new()?, layer("base", 9000));
    let [one, two, three] = ["one", "two", "three"].map(|top| Image::of(&[base.clone(), layer(top, 1)]).serve());
    let kept = || (below(&node.dir.join("blobs"), 2).len(), below(&node.store.layers_dir(), 1).len());
    // As an older version left it. Two blobs of each image are its manifest and its configuration.
    let first = node.pull(&one.name(), None)?;
    equal(kept(), (4, 2))?;
    node.store.keep_unpacked_only();
    equal(kept(), (2, 2))?;
    node.pull(&two.name(), None)?;
    holds("what is unpacked is not fetched", !two.heard().iter().any(|request| request.is_for(&base)))?;
    equal(kept(), (4, 3))?;
    let (image, mut documents, mut all) = (server.pull(&three.name(), None)?, Vec::new(), Vec::new());
    let blobs = image.layers.iter().map(|layer| layer.blob.clone()).collect();
    server.store.send_out(&image.manifest, &[three.name()], &blobs, &mut documents)?;
    let (manifest, names) = node.store.take_in(&documents[..])?.remove(0);
    let missing = block_on(node.store.ask_peers(&manifest, &Meter::new(&|_| {})))?;
    holds("nor is a server asked for it", missing == image.layers[1..])?;
    server.store.send_out(&manifest, &[], &Default::default(), &mut all)?;
    node.store.take_layers(&all[..], &missing)?;
    node.store.add(&manifest, &names)?;
    equal(kept(), (6, 4))?;
    node.store.discard(&first.id)?;
    equal(kept(), (4, 3))
}
