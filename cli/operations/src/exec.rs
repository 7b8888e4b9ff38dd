//! Connects to a command in a container over a WebSocket.
//!
//! Source: the v5.channel.k8s.io protocol. Each message is a channel number and data: 0 stdin, 1 stdout, 2 stderr, 3
//! the final Status, 4 the window size; 255 closes the channel named in its data.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use skiff_client::Api;
use skiff_console::terminal::{RawMode, size};
use skiff_json::{Value, json};
use std::io::{Read, Write};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::task::AbortOnDropHandle;

const PROTOCOL: &str = "v5.channel.k8s.io";
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;
/// Maximum size of a stdin message, as in kubectl.
const INPUT_BYTES_MAX: usize = 32 << 10;

fn message(channel: u8, data: &[u8]) -> Message {
    Message::Binary(Bytes::from([&[channel], data].concat()))
}

pub type Input = Box<dyn Read + Send>;

/// Connects the streams of an exec or attach request, and returns its final Status.
pub async fn session(
    api: &Api,
    path: &str,
    tty: bool,
    input: Option<Input>,
    output: &mut dyn Write,
) -> anyhow::Result<Value> {
    let socket = api.websocket(path, PROTOCOL).await?;
    let _raw = if tty && input.is_some() { RawMode::enter()? } else { None };
    let (mut sink, mut stream) = socket.split();

    let (sender, mut outgoing) = mpsc::channel(8);
    if let Some(input) = input {
        let sender = sender.clone();
        std::thread::spawn(move || forward_stdin(input, &sender));
    }
    if tty {
        tokio::spawn(forward_window_size(sender.clone()));
    }
    // Hold a sender so that the channel stays open without input.
    let _sender = sender;

    // Output is read meanwhile, or a program that echoes its input would block. The reader reports a lost connection.
    let _send_task = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(message) = outgoing.recv().await
            && sink.send(message).await.is_ok()
        {}
    }));

    loop {
        let message = stream.next().await.context("the server closed the connection before the command ended")?;
        match message.context("the connection to the container was lost")? {
            Message::Binary(data) if !data.is_empty() => match data[0] {
                STDOUT => output.write_all(&data[1..]).and_then(|()| output.flush())?,
                STDERR => std::io::stderr().lock().write_all(&data[1..])?,
                STATUS => return skiff_json::from_slice(&data[1..]).context("the closing status is not JSON"),
                _ => {}
            },
            Message::Close(_) => bail!("the server closed the connection before the command ended"),
            _ => {}
        }
    }
}

/// Converts the final Status to this process's exit code.
pub fn exit_code(status: &Value) -> anyhow::Result<ExitCode> {
    if status["status"] == "Success" {
        return Ok(ExitCode::SUCCESS);
    }

    let causes = status["details"]["causes"].as_array();
    let code = causes
        .into_iter()
        .flatten()
        .find(|cause| cause["reason"] == "ExitCode")
        .and_then(|cause| cause["message"].as_str());
    match code.and_then(|text| text.parse::<i32>().ok()) {
        Some(code) => {
            eprintln!("command terminated with exit code {code}");
            Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
        }
        None => {
            bail!("{}", status["message"].as_str().unwrap_or("the command failed, and the server gave no reason"))
        }
    }
}

/// Runs on a separate thread, because a stdin read cannot be cancelled and must not delay exit.
fn forward_stdin(mut input: Input, sender: &mpsc::Sender<Message>) {
    let mut buffer = vec![0; INPUT_BYTES_MAX];
    loop {
        match input.read(&mut buffer) {
            Ok(0) | Err(_) => {
                let _ = sender.blocking_send(message(CLOSE, &[STDIN]));
                return;
            }
            Ok(count) => {
                if sender.blocking_send(message(STDIN, &buffer[..count])).is_err() {
                    return;
                }
            }
        }
    }
}

/// Sends the window size now and whenever it changes.
async fn forward_window_size(sender: mpsc::Sender<Message>) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    loop {
        if let Some((width, height)) = size() {
            let text = json!({"Width": width, "Height": height}).to_string();
            if sender.send(message(RESIZE, text.as_bytes())).await.is_err() {
                return;
            }
        }
        if changes.recv().await.is_none() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn propagates_exit_code() {
        let check = |status: Value, expected: Result<ExitCode, &str>| {
            let found = exit_code(&status).map_err(|e| e.to_string());
            assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        };

        check(json!({"status": "Success"}), Ok(ExitCode::SUCCESS));
        let causes = json!({"causes": [{"reason": "ExitCode", "message": "7"}]});
        check(json!({"status": "Failure", "reason": "NonZeroExitCode", "details": causes}), Ok(ExitCode::from(7)));
        check(json!({"status": "Failure", "message": "no such container"}), Err("no such container"));
    }
}
