//! One provider's program: it reads a question on its input, writes an answer and ends. It is not run while it runs, nor while an answer is good.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;

use super::answers::Answer;
use super::config::Provider;
use crate::image::credentials::Credentials;
use crate::image::name::ImageName;

/// As the kubelet waits.
const RUN_MAX: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

pub struct Plugin {
    pub provider: Provider,
    program: PathBuf,
    answers: Mutex<Vec<Answer>>,
}

impl Plugin {
    pub fn new(provider: Provider, program: PathBuf) -> Plugin {
        Plugin { provider, program, answers: Mutex::default() }
    }

    /// Its passwords for an image; or why it gave none, in words that a pod's owner may read.
    pub async fn credentials(&self, image: &ImageName) -> Result<Vec<Credentials>, String> {
        let late = |_| format!("it has not answered within {} s", RUN_MAX.as_secs());
        tokio::time::timeout(RUN_MAX, self.in_turn(image)).await.map_err(late)?
    }

    async fn in_turn(&self, image: &ImageName) -> Result<Vec<Credentials>, String> {
        let mut answers = self.answers.lock().await;
        let now = Instant::now();
        answers.retain(|answer| now < answer.until);
        if let Some(answer) = answers.iter().find(|answer| answer.is_about(image)) {
            return Ok(answer.credentials(image));
        }
        let version = &self.provider.api_version;
        let question =
            serde_json::json!({"apiVersion": version, "kind": "CredentialProviderRequest", "image": image.family()});
        let text = self.run(&format!("{question}\n")).await.map_err(|error| error.to_string())?;
        let answer = Answer::read(&text, version, image, now, self.provider.good_for())?;
        let found = answer.credentials(image);
        answers.push(answer);
        Ok(found)
    }

    async fn run(&self, question: &str) -> io::Result<Vec<u8>> {
        let mut child = tokio::process::Command::new(&self.program)
            .args(self.provider.args.iter().flatten())
            .envs(self.provider.env.iter().flatten().map(|variable| (&variable.name, &variable.value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // One that says the same to every question need not read it.
            let _ = input.write_all(question.as_bytes()).await;
        }
        let (said, complaint) = tokio::try_join!(output(child.stdout.take()), output(child.stderr.take()))?;
        let status = child.wait().await?;
        if !status.success() {
            let complaint = String::from_utf8_lossy(&complaint);
            tracing::warn!(provider = self.provider.name, "a credential provider says: {:.2000}", complaint.trim());
            return Err(io::Error::other(format!("it ended with {status}; the log of this machine has its words")));
        }
        Ok(said)
    }
}

async fn output(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    pipe.ok_or(io::ErrorKind::BrokenPipe)?.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut text).await?;
    match text.len() as u64 > OUTPUT_BYTES_MAX {
        true => Err(io::Error::other(format!("it writes more than {OUTPUT_BYTES_MAX} bytes"))),
        false => Ok(text),
    }
}
