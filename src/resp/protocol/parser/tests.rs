//! Examples from Redis 7.0, and properties with a fixed seed.

use std::fmt::Write as _;

use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

type Commands = Vec<Vec<Bytes>>;

/// The commands before the first error, when the bytes arrive in pieces of this size.
fn parse(bytes: &[u8], piece: usize, is_authenticated: bool) -> (Commands, Option<ProtocolError>) {
    let (mut parser, mut input) = (CommandParser::new(1 << 24), BytesMut::new());
    let mut commands = Vec::new();
    for piece in bytes.chunks(piece) {
        input.extend_from_slice(piece);
        loop {
            match parser.next(&mut input, is_authenticated) {
                Ok(Some(command)) => commands.push(command),
                Ok(None) => break,
                Err(error) => return (commands, Some(error)),
            }
        }
        assert!(input.capacity() + parser.arguments.capacity() <= 4 * bytes.len() + 16);
    }
    (commands, None)
}

/// `|` stands for the end of a line.
fn parse_text(text: &str, is_authenticated: bool) -> (Commands, Option<ProtocolError>) {
    parse(text.replace('|', "\r\n").as_bytes(), 4096, is_authenticated)
}

#[test]
fn arrays_and_lines_are_commands() {
    let rows: [(&str, &[&str]); 9] = [
        ("*2|$3|GET|$0||", &["GET", ""]),
        ("*0|*-1|| \t|ping|", &["ping"]),
        ("*1|$4|pingxx", &["ping"]),
        ("  get\tk \n", &["get", "k"]),
        ("echo a\"b c\" ''|", &["echo", "ab c", ""]),
        (r"'a\'b\n'|", &[r"a'b\n"]),
        (r#""\x41\xZ\n\q\"'"|"#, &["AxZ\nq\"'"]),
        ("\x0ba\x0bb|", &["a\x0bb"]),
        ("$4|", &["$4"]),
    ];
    for (text, words) in rows {
        let (commands, error) = parse_text(text, true);
        assert_eq!(error, None, "{text}");
        assert_eq!(commands, [words], "{text}");
    }
}

#[test]
fn malformed_and_oversized_input_is_refused_before_its_data_arrives() {
    let endless = "1".repeat(REDIS_LINE_BYTES + 1);
    let rows = [
        ("*x|", ProtocolError::Count),
        ("*+1|", ProtocolError::Count),
        ("*2147483648|", ProtocolError::Count),
        ("*100001|", ProtocolError::ManyArguments),
        ("*1|x|", ProtocolError::NoString('x')),
        ("*1||", ProtocolError::NoString('\r')),
        ("*1|$-1|", ProtocolError::Length),
        ("*1|$01|", ProtocolError::Length),
        ("*1|$2000000000|", ProtocolError::Length),
        ("*2|$1|a|$16777216|", ProtocolError::ManyBytes(1 << 24)),
        ("get \"a|", ProtocolError::Quotes),
        ("get 'a'b|", ProtocolError::Quotes),
        (&endless, ProtocolError::LongLine),
        (&format!("*{endless}"), ProtocolError::LongCount),
        (&format!("*1|${endless}"), ProtocolError::LongLength),
    ];
    for (text, error) in rows {
        assert_eq!(parse_text(text, true), (vec![], Some(error)), "{text:.20}");
    }
    assert_eq!(
        parse_text("*11|", false).1,
        Some(ProtocolError::AnonymousCount)
    );
    assert_eq!(
        parse_text("*1|$16385|", false).1,
        Some(ProtocolError::AnonymousLength)
    );
}

#[test]
fn lengths_at_the_limits_are_accepted_and_reserve_nothing() {
    assert_eq!(parse_text("*100000|$16777216|abc", true), (vec![], None));
    assert_eq!(parse_text("*10|$16384|abc", false), (vec![], None));
    let longest = "a".repeat(REDIS_LINE_BYTES) + "\n";
    assert_eq!(parse_text(&longest, true).0.len(), 1);
}

/// A command as an array, or as a line of quoted words.
fn written(words: &[Bytes], is_inline: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    if !is_inline {
        crate::client::redis::write_command(&mut bytes, words);
        return bytes;
    }
    let mut line = String::new();
    for word in words {
        line.push('"');
        word.iter()
            .for_each(|byte| write!(line, "\\x{byte:02x}").unwrap());
        line.push_str("\" ");
    }
    (line + "\r\n").into_bytes()
}

/// Pieces of the protocol, in any order.
fn noise() -> impl Strategy<Value = Vec<u8>> {
    let parts = [
        "*", "$", "*1\r\n", "*2\r\n", "$1\r\n", "-", "1", "\r", "\n", "\"", "'", "\\", " ",
    ];
    let part = prop_oneof![
        Just(b"$1\r\na\r\n".to_vec()),
        select(parts.to_vec()).prop_map(|part| part.as_bytes().to_vec()),
        vec(any::<u8>(), 1),
    ];
    vec(part, 0..30).prop_map(|parts| parts.concat())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000, rng_seed: RngSeed::Fixed(6379), failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn commands_of_any_bytes_arrive_as_they_were_sent(
        sent in vec((vec(vec(any::<u8>(), 0..12).prop_map(Bytes::from), 1..5), any::<bool>()), 0..5),
        piece in 1..40_usize,
    ) {
        let bytes: Vec<u8> = sent.iter().flat_map(|(words, inline)| written(words, *inline)).collect();
        let commands = sent.into_iter().map(|(words, _)| words).collect();
        assert_eq!(parse(&bytes, piece, true), (commands, None));
    }

    #[test]
    fn any_input_has_one_meaning_however_it_is_split(bytes in noise(), piece in 1..8_usize) {
        let whole = parse(&bytes, usize::MAX, true);
        assert!(whole.0.iter().all(|command| !command.is_empty()));
        assert_eq!(parse(&bytes, piece, true), whole);
    }
}
