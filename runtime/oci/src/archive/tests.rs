//! Archives in each format and each way of reading them.

use super::*;
use crate::blobs::Blobs as _;
use crate::digest::Digest;
use std::fs::{self, File};
use std::io::Read as _;

fn tar(files: &[(&str, &str)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, name, content.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap()
}

#[test]
fn every_form_of_an_archive_has_the_same_image() {
    let dir = skiff_test_support::temp_dir("archive");
    let path = dir.path().join("image.tar");
    let list = r#"[{"Config":"config","RepoTags":["web:1"],"Layers":["layer","LAYER"]}]"#;
    let saved = tar(&[
        (&"long".repeat(40), "x"),
        ("layer", "lower"),
        ("LAYER", "upper"),
        ("config", "{}"),
        ("manifest.json", list),
    ]);
    fs::write(&path, &saved).unwrap();

    let original = ImageArchive::in_place(&File::open(&path).unwrap(), &path).unwrap().unwrap();
    let digests: Vec<_> = original.blobs.keys().cloned().collect();
    let mut layout = Vec::new();
    write(&original, &[(original.images[0].0.clone(), vec!["web:1".into()])], &digests, &mut layout).unwrap();

    let mut compressed = Vec::new();
    flate2::read::GzEncoder::new(&saved[..], flate2::Compression::none()).read_to_end(&mut compressed).unwrap();
    fs::write(&path, &compressed).unwrap();
    assert!(ImageArchive::in_place(&File::open(&path).unwrap(), &path).unwrap().is_none());

    for form in [saved, layout, compressed] {
        let extracted = ImageArchive::extract(&mut &form[..], dir.path(), &|_| false).unwrap();

        assert_eq!(extracted.images, original.images);
        for layer in [b"lower", b"upper"] {
            assert_eq!(extracted.text(&Digest::of(layer)).unwrap(), layer);
        }
    }
}

#[test]
fn a_damaged_archive_is_explained() {
    let dir = skiff_test_support::temp_dir("damaged-archive");
    let blob = format!("blobs/sha256/{}", Digest::of(b"a").hex());

    for (archive, expected) in [
        (vec![b'x'; 600], "not an image archive"),
        (tar(&[("other", "")]), "neither index.json nor manifest.json"),
        (tar(&[("index.json", "{}"), ("blobs/sha256/._a", "")]), "refers to no image"),
        (tar(&[("index.json", "{}"), (&blob, "b")]), "corrupt"),
        (tar(&[("manifest.json", r#"[{"Config":"c","Layers":[]}]"#)]), "c is referenced but missing"),
    ] {
        let error = ImageArchive::extract(&mut &archive[..], dir.path(), &|_| false).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
