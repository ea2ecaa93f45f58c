//! A client of Redis, or of a node's Redis listener. It reads RESP2 and RESP3.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_system::security::stream::Stream;
use rustls::ClientConfig;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::connection::open_stream;

/// The longest line of a reply, such as an error.
const MAX_LINE: u64 = 64 * 1024;
/// The most bytes of one reply. It is also Redis's default limit for a string.
const MAX_REPLY: usize = 512 << 20;
/// The deepest nesting of a reply.
const MAX_DEPTH: usize = 32;

/// A parsed reply.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RedisValue {
    /// A short word, such as `OK`.
    Simple(String),
    /// An error, beginning with its code.
    Error(String),
    /// A whole number. The booleans of RESP3 are 0 and 1.
    Integer(i64),
    /// A string. The doubles, large numbers and verbatim strings of RESP3 are their text.
    Bulk(Bytes),
    /// No value.
    Null,
    /// An array, or a push of RESP3.
    Array(Vec<RedisValue>),
    /// A set of RESP3.
    Set(Vec<RedisValue>),
    /// A map of RESP3.
    Map(Vec<(RedisValue, RedisValue)>),
}

/// One reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisAnswer {
    /// Its bytes, as they arrived.
    pub raw: Vec<u8>,
    /// What they mean.
    pub value: RedisValue,
}

/// One connection. It has no timeouts of its own, and is unusable after an error or a cancelled call.
pub struct RedisClient {
    stream: BufReader<Stream>,
}

impl RedisClient {
    /// Connects to `host:port`, with TLS if there is a configuration for it.
    pub async fn connect(address: &str, tls: Option<&Arc<ClientConfig>>) -> io::Result<Self> {
        let stream = BufReader::with_capacity(16 * 1024, open_stream(address, tls).await?);
        Ok(Self { stream })
    }

    /// Whether the server has closed the connection or sent unexpected bytes. Either makes it
    /// unusable. Check this before reusing an idle connection: a command that fails after it was sent
    /// may have been applied, and must not be sent again.
    pub fn is_spent(&mut self) -> bool {
        self.stream.fill_buf().now_or_never().is_some()
    }

    /// Sends one command, and waits for its reply.
    pub async fn call(&mut self, command: &[impl AsRef<[u8]>]) -> io::Result<RedisAnswer> {
        let mut bytes = Vec::new();
        write_command(&mut bytes, command);
        self.send(&bytes).await?;
        self.receive().await
    }

    /// Sends all commands at once, and reads their replies meanwhile.
    pub async fn pipeline(
        &mut self,
        commands: &[Vec<impl AsRef<[u8]>>],
    ) -> io::Result<Vec<RedisAnswer>> {
        let mut bytes = Vec::new();
        for command in commands {
            write_command(&mut bytes, command);
        }
        // A server may stop reading until its replies are read.
        let (reader, mut writer) = tokio::io::split(&mut self.stream);
        let write = async {
            writer.write_all(&bytes).await?;
            writer.flush().await
        };
        let read = async {
            let (mut reader, mut answers) = (BufReader::new(reader), Vec::new());
            for _ in commands {
                answers.push(read_answer(&mut reader).await?);
            }
            Ok(answers)
        };
        Ok(tokio::try_join!(write, read)?.1)
    }

    /// Sends bytes as they are: the output of [`write_command`], or an inline command.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Appends the rest of a line of `MONITOR`, which is as long as its command. A cancelled call
    /// can be repeated with the same buffer.
    pub async fn receive_line(&mut self, line: &mut Vec<u8>) -> io::Result<()> {
        let mut limited = (&mut self.stream).take(MAX_REPLY as u64);
        limited.read_until(b'\n', line).await?;
        line.ends_with(b"\n").then_some(()).ok_or_else(closed)
    }

    /// Waits for the next reply.
    pub async fn receive(&mut self) -> io::Result<RedisAnswer> {
        read_answer(&mut self.stream).await
    }
}

/// Appends a command.
pub fn write_command(out: &mut Vec<u8>, command: &[impl AsRef<[u8]>]) {
    let head = |out: &mut Vec<u8>, kind, length: usize| {
        out.push(kind);
        out.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
        out.extend_from_slice(b"\r\n");
    };
    head(out, b'*', command.len());
    for argument in command.iter().map(AsRef::as_ref) {
        head(out, b'$', argument.len());
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

async fn read_answer(from: &mut (impl AsyncBufRead + Unpin)) -> io::Result<RedisAnswer> {
    let mut raw = Vec::new();
    let value = read_value(from, &mut raw, 0).await?;
    Ok(RedisAnswer { raw, value })
}

/// Reads one value, and appends its bytes to `raw`.
async fn read_value(
    from: &mut (impl AsyncBufRead + Unpin),
    raw: &mut Vec<u8>,
    depth: usize,
) -> io::Result<RedisValue> {
    let start = raw.len();
    if from.take(MAX_LINE).read_until(b'\n', raw).await? == 0 {
        return Err(closed());
    }
    let Some([kind, line @ .., b'\r', b'\n']) = raw.get(start..) else {
        return Err(malformed());
    };
    let (kind, line) = (*kind, String::from_utf8_lossy(line));
    let length = line.parse::<usize>().ok();
    let length = length.filter(|n| depth < MAX_DEPTH && n.saturating_add(start) <= MAX_REPLY);
    Ok(match (kind, length) {
        (b'+', _) => RedisValue::Simple(line.into()),
        (b'-', _) => RedisValue::Error(line.into()),
        (b':', _) => RedisValue::Integer(line.parse().ok().ok_or_else(malformed)?),
        (b'#', _) => RedisValue::Integer((line == "t").into()),
        (b',' | b'(', _) => RedisValue::Bulk(line.into_owned().into()),
        (b'_', _) => RedisValue::Null,
        (b'$' | b'*', _) if line == "-1" => RedisValue::Null,
        (b'$' | b'=', Some(length)) => {
            let start = raw.len();
            if from.take(length as u64 + 2).read_to_end(raw).await? < length + 2 {
                return Err(closed());
            }
            // A verbatim string begins with its format, such as `txt:`.
            let text = raw.get(start + if kind == b'=' { 4 } else { 0 }..);
            let text = text.and_then(|text| text.strip_suffix(b"\r\n"));
            RedisValue::Bulk(Bytes::copy_from_slice(text.ok_or_else(malformed)?))
        }
        (b'*' | b'>' | b'~' | b'%', Some(length)) => {
            let mut items = Vec::new();
            for _ in 0..length * if kind == b'%' { 2 } else { 1 } {
                items.push(Box::pin(read_value(from, raw, depth + 1)).await?);
            }
            match kind {
                b'*' | b'>' => RedisValue::Array(items),
                b'~' => RedisValue::Set(items),
                _ => {
                    let mut items = items.into_iter();
                    RedisValue::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
                }
            }
        }
        _ => return Err(malformed()),
    })
}

fn closed() -> io::Error {
    io::Error::new(
        ErrorKind::UnexpectedEof,
        "the connection was closed without an answer",
    )
}

fn malformed() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "the response is not in the Redis protocol",
    )
}

#[cfg(test)]
mod tests {
    use super::RedisValue::{Array, Bulk, Error, Integer, Map, Null, Set, Simple};
    use super::*;

    #[tokio::test]
    async fn replies_of_both_protocols_are_read_whole_and_never_in_part() {
        let text = |text: &'static str| Bulk(text.into());
        for (raw, value) in [
            ("+OK\r\n", Simple("OK".into())),
            ("-ERR no\r\n", Error("ERR no".into())),
            ("$2\r\n\r\n\r\n", text("\r\n")),
            ("=6\r\ntxt:ab\r\n", text("ab")),
            (
                "*3\r\n$-1\r\n_\r\n:-7\r\n",
                Array(vec![Null, Null, Integer(-7)]),
            ),
            ("%1\r\n$0\r\n\r\n~0\r\n", Map(vec![(text(""), Set(vec![]))])),
        ] {
            let twice = raw.repeat(2);
            let answer = read_answer(&mut BufReader::with_capacity(1, twice.as_bytes())).await;
            let raw = raw.as_bytes().to_vec();
            for end in 0..raw.len() {
                assert!(read_answer(&mut &raw[..end]).await.is_err());
            }
            assert_eq!(answer.unwrap(), RedisAnswer { raw, value });
        }
    }

    #[tokio::test]
    async fn a_connection_that_was_closed_or_got_an_unexpected_reply_is_spent() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        for last_words in ["", "-ERR closing\r\n"] {
            let mut client = RedisClient::connect(&address, None).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            assert!(!client.is_spent());
            server.write_all(b":1\r\n").await.unwrap();
            assert_eq!(client.call(&["INCR", "k"]).await.unwrap().value, Integer(1));
            assert!(!client.is_spent());
            server.write_all(last_words.as_bytes()).await.unwrap();
            server.shutdown().await.unwrap();
            // Waits until that has arrived, and consumes nothing.
            client.stream.fill_buf().await.unwrap();
            assert!(client.is_spent(), "{last_words:?}");
        }
    }

    #[tokio::test]
    async fn another_protocol_a_huge_length_and_deep_nesting_are_refused() {
        for raw in ["HTTP/1.1 400\r\n", "$2000000000\r\n", &"*1\r\n".repeat(99)] {
            let error = read_answer(&mut raw.as_bytes()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{raw}");
        }
    }
}
