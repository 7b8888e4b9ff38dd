//! Message framing on a local cluster's control socket: a 4-byte big-endian length, followed by JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Read, Write};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A longer frame is a protocol error.
const LENGTH_MAX: usize = 4 << 20;

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let body = skiff_json::to_vec(value)?;
    let mut frame = (body.len() as u32).to_be_bytes().to_vec();
    frame.extend(body);
    Ok(frame)
}

fn length_of(header: [u8; 4]) -> io::Result<usize> {
    let length = u32::from_be_bytes(header) as usize;
    if length > LENGTH_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("frame of {length} bytes exceeds the limit of {LENGTH_MAX}"),
        ));
    }
    Ok(length)
}

pub fn write(writer: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    writer.write_all(&encode(value)?)
}

pub fn read<T: DeserializeOwned>(reader: &mut impl Read) -> io::Result<T> {
    let mut header = [0; 4];
    reader.read_exact(&mut header)?;
    let mut body = vec![0; length_of(header)?];
    reader.read_exact(&mut body)?;
    Ok(skiff_json::from_slice(&body)?)
}

pub async fn write_async(writer: &mut (impl AsyncWrite + Unpin), value: &impl Serialize) -> io::Result<()> {
    writer.write_all(&encode(value)?).await
}

pub async fn read_async<T: DeserializeOwned>(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut header = [0; 4];
    reader.read_exact(&mut header).await?;
    let mut body = vec![0; length_of(header)?];
    reader.read_exact(&mut body).await?;
    Ok(skiff_json::from_slice(&body)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip() {
        let mut bytes = Vec::new();
        write(&mut bytes, &"a value").unwrap();

        assert_eq!(read::<String>(&mut bytes.as_slice()).unwrap(), "a value");
        assert!(read::<String>(&mut &bytes[..6]).is_err());
        assert!(read::<String>(&mut &[255u8, 255, 255, 255][..]).is_err());
    }
}
