//! The fields of a probe that say when it asks, whom, and with what words.

use std::time::Instant;

use libtest_mimic::Failed;
use serde_json::json;

use super::fixture::{Test, equal, once, script, with};

pub const TESTS: &[Test] = &[("probes::when_whom_and_what", when_whom_and_what)];

fn when_whom_and_what() -> Result<(), Failed> {
    with(async |node| {
        let get = json!({"host": "localhost", "port": 80, "path": "/well", "httpHeaders": [{"name": "X-Word", "value": "given"}]});
        let probe = json!({"httpGet": get, "initialDelaySeconds": 2, "periodSeconds": 1, "successThreshold": 2, "timeoutSeconds": 9});
        let begun = Instant::now();
        node.apply("p", once(&[script("c", "exec skiff-echo 80 /v", json!({"readinessProbe": probe}))], json!({})));
        node.until_ready("p").await?;
        // The delay and one period; of the container's age only whole seconds may be known.
        equal(begun.elapsed().as_secs() >= 2, true)?;
        let asked = "GET /well HTTP/1.1\r\naccept: */*\r\nconnection: close\r\nuser-agent: kube-probe/1.36\r\nhost: localhost:80\r\nx-word: given\r\n\r\n";
        // Its log is written beside its answers: the first request is there for sure, a period later.
        equal(node.log("p", "c", false).await?.get(..asked.len()), Some(asked))
    })
}
