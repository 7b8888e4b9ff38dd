//! Tests the Kubernetes Python client, which has its own streaming implementation. Runs the script next to this file
//! with the interpreter in `SKIFF_PYTHON`.

use crate::busybox;
use crate::local::{Local, text};
use anyhow::{Context as _, ensure};
use skiff_test_support::require_variable;
use std::process::Command;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios/python_client.py");

fn interpreter() -> String {
    std::env::var("SKIFF_PYTHON").unwrap_or_else(|_| "python3".into())
}

pub fn every_call(local: &Local) -> anyhow::Result<()> {
    require_variable("SKIFF_PYTHON");
    busybox::image(local)?;
    let mut command = Command::new(interpreter());
    command.arg(SCRIPT).env("KUBECONFIG", local.dir.join("kubeconfig"));
    let output = command.output().context("running Python")?;
    ensure!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    println!("the Python client: {}", text(&output.stdout).trim().replace('\n', ", "));
    Ok(())
}
