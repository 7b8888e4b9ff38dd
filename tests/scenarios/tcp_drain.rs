//! Tests that TCP data is not lost when a pod exits as soon as the kernel has accepted its writes. Its peer must
//! receive all the data, however slow the link.

use crate::busybox;
use crate::local::{Local, wait_until};
use anyhow::ensure;

/// Half a second of the sender's bandwidth, and small enough to mostly fit in its socket buffer.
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
    wait_until("the listener has received EOF", || Ok(count()?.trim().parse::<usize>().is_ok()))?;
    ensure!(count()?.trim() == BYTES.to_string(), "{} of {BYTES} bytes arrived", count()?);
    local.run(&["delete", "pod", "sender", "listener"]).map(drop)
}
