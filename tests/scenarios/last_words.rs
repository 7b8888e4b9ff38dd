//! A program that ends as soon as the kernel has taken what it wrote: its peer gets all of it, however slow the wire.

use crate::busybox;
use crate::local::{Local, wait_until};
use anyhow::ensure;

/// Half a second of the sender's wire, and little enough for its socket to take most of it at once.
const BYTES: usize = 300_000;

pub fn arrive(local: &Local) -> anyhow::Result<()> {
    busybox::pod(local, "listener", "nc -ll -p 9000 -e sh -c 'wc -c >/tmp/count'", "")?;
    let address = local.run(&["get", "pod", "listener", "-o", "jsonpath={.status.podIP}"])?;
    let sender = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: sender, annotations: {{kubernetes.io/egress-bandwidth: 4M}}}}\nspec:\n  \
         restartPolicy: OnFailure\n  \
         containers: [{{name: c, image: \"{}\", command: [nc, \"{address}\", \"9000\", -e, head, -c, \"{BYTES}\", /dev/zero]}}]\n",
        busybox::IMAGE
    );
    local.run(&["apply", "-f", &local.file("sender.yaml", sender)?])?;
    let count = || local.run(&["exec", "listener", "--", "sh", "-c", "cat /tmp/count || true"]);
    wait_until("the listener has heard the end", || Ok(count()?.trim().parse::<usize>().is_ok()))?;
    ensure!(count()?.trim() == BYTES.to_string(), "{} of {BYTES} bytes arrived", count()?);
    local.run(&["delete", "pod", "sender", "listener"]).map(drop)
}
