//! The worker's connection to its agent, and through it to the server and the client. All calls block.

use crate::error::Error;
use parking_lot::Mutex;
use skiff_context::frames::{Frame, StreamReader, encode};
use skiff_context::messages::Message;
use std::io::{self, Read, Write as _};
use std::sync::mpsc;

pub fn failed(cause: impl ToString) -> Error {
    Error::new(cause.to_string())
}

pub fn send(message: &Message, data: &[u8]) -> io::Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(&encode(message, data)?)?;
    output.flush()
}

pub struct Link(Mutex<mpsc::Receiver<Frame>>);

impl Link {
    /// From now on, the process exits when its agent does.
    pub fn open() -> Link {
        let (sender, receiver) = mpsc::sync_channel(4);
        std::thread::spawn(move || {
            while let Ok(frame) = Frame::read_blocking(&mut io::stdin().lock()) {
                if sender.send(frame).is_err() {
                    return;
                }
            }
            std::process::exit(1)
        });
        Link(Mutex::new(receiver))
    }

    pub fn receive(&self) -> io::Result<Frame> {
        self.0.lock().recv().map_err(io::Error::other)
    }

    pub fn request(&self, message: &Message) -> io::Result<Message> {
        send(message, &[])?;
        Ok(self.receive()?.message)
    }

    /// The caller has to read the response to its end.
    pub fn request_stream(&self, message: &Message, data: &[u8]) -> io::Result<impl Read + use<'_>> {
        send(message, data)?;
        Ok(StreamReader::new(|| self.receive()))
    }
}
