//! Our parsers of bytes that come from elsewhere, and valid input for each to start from. `make fuzz`
//! searches for input that breaks one; the tests here try some, always the same.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tidegate_connectors::sinks::read_manifest;
use tidegate_connectors::sources::redis::fuzz::{commands, dump};
use tidegate_proto::document::{encode, parse_json, write_json};
use tidegate_proto::v1::Operation;
use tidegate_proto::{BatchBuilder, Codec, Draft, Frame, Key, Stamp, Token};
use tidegate_transport::{Authority, Invitation, InvitedIdentity, Subject};

use crate::bson_samples::Sample;
use crate::redis_data::command;
use crate::redis_server::{Answer, RedisServer, encode as encode_commands};

/// A parser, and what it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parser {
    /// The stream of commands of a Redis primary.
    Commands,
    /// A dump or value of Redis.
    Dump,
    /// A batch of changes, as nodes send and store it.
    Frame,
    /// The token of a feed's subscriber.
    Token,
    /// An invitation of a node.
    Invitation,
    /// A manifest of a lake.
    Manifest,
    /// A file of documents for import.
    Import,
    /// A document of MongoDB.
    Bson,
}

impl Parser {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::Commands,
        Self::Dump,
        Self::Frame,
        Self::Token,
        Self::Invitation,
        Self::Manifest,
        Self::Import,
        Self::Bson,
    ];

    /// As in `make fuzz F=dump`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Commands => "commands",
            Self::Dump => "dump",
            Self::Frame => "frame",
            Self::Token => "token",
            Self::Invitation => "invitation",
            Self::Manifest => "manifest",
            Self::Import => "import",
            Self::Bson => "bson",
        }
    }

    /// Parses `bytes` of any origin.
    ///
    /// # Panics
    ///
    /// If the parser breaks a promise.
    pub fn read(self, bytes: &[u8]) {
        match self {
            Self::Commands => commands(bytes),
            Self::Dump => dump(bytes),
            Self::Frame => frame(bytes),
            Self::Token => token(bytes),
            Self::Invitation => invitation(bytes),
            Self::Manifest => read_manifest(bytes),
            Self::Import => tidegate_cli::read_file_of_documents(bytes),
            Self::Bson => tidegate_connectors::read_bson(bytes),
        }
    }

    /// Valid input, some of it from real servers.
    ///
    /// # Panics
    ///
    /// If a server does not start.
    pub async fn samples(self) -> Vec<Vec<u8>> {
        match self {
            Self::Commands => {
                let mut random = StdRng::seed_from_u64(1);
                let commands: Vec<_> = (0..40).map(|_| command(&mut random, 3)).collect();
                commands.chunks(5).map(encode_commands).collect()
            }
            Self::Dump => dumps().await,
            Self::Frame => [Codec::None, Codec::Zstd].map(sample_frame).into(),
            Self::Token => vec![sample_token().encode()],
            Self::Invitation => vec![sample_invitation().to_text().into_bytes()],
            Self::Manifest => vec![MANIFEST.as_bytes().to_vec()],
            Self::Bson => Sample::all().iter().map(Sample::bytes).collect(),
            Self::Import => IMPORTS.iter().map(|text| text.as_bytes().to_vec()).collect(),
        }
    }
}

const IMPORTS: [&str; 4] = [
    "{\"id\": 1, \"total\": 12.50}\n{\"id\": \"a\", \"lines\": [1, {\"b\": null}]}\n",
    "[\n  {\"id\": 1},\r\n  {\"id\": 2e3}\n]",
    "id;name;data\r\n1;\"Ann; \"\"B\"\"\";{}\r\n2;;[1]\r\n",
    "{\"collection\":\"items\",\"key\":\"1\",\"revision\":3,\"document\":{\"id\":1}}\n",
];
const MANIFEST: &str = r#"{"format": 1, "kind": "commit", "number": 1, "export": "", "shard": "",
"epoch": 3, "from": 1, "to": 2, "skipped": null, "records": 2, "progress": "0a00",
"operations": {"insert": 2}, "files": [{"path": "a/b.parquet", "collection": "items", "rows": 2,
"bytes": 99, "blake3": "00ff", "from": 1, "to": 2}], "previous": null}"#;

/// Everything that is read of a frame must be readable or an error.
fn frame(bytes: &[u8]) {
    let bytes = bytes::Bytes::copy_from_slice(bytes);
    // The checksum would hide the rest of the parser.
    let Ok(frame) = Frame::unchecked(bytes) else { return };
    let Ok(batch) = frame.decode() else { return };
    let mut text = Vec::new();
    let documents = batch.documents();
    for change in &batch.changes {
        drop(batch.collection(change));
        Key::from_bytes(change.key.clone()).write_json(&mut text).ok();
        if let Ok(documents) = &documents {
            for part in [documents.after(change), documents.before(change)].into_iter().flatten() {
                drop(part.map(|part| part.write_json(&mut text)));
            }
        }
        if let Ok(dictionary) = batch.dictionary(change.dictionary) {
            drop(write_json(dictionary, &change.document, &mut text));
        }
    }
}

fn token(bytes: &[u8]) {
    drop(Token::decode(bytes));
    // With a valid checksum, to reach what follows.
    let sealed = [&[1][..], &crc32c::crc32c(bytes).to_be_bytes(), bytes].concat();
    if let Ok(token) = Token::decode(&sealed) {
        assert!(Token::decode(&token.encode()) == Ok(token), "stored again, it differs");
    }
}

fn invitation(bytes: &[u8]) {
    let Ok(found) = Invitation::from_text(&String::from_utf8_lossy(bytes)) else { return };
    let again = Invitation::from_text(&found.to_text());
    assert!(again.is_ok_and(|again| again == found), "written again, it differs");
}

/// A whole dump and values of every type, as a real server writes them.
async fn dumps() -> Vec<Vec<u8>> {
    let server = RedisServer::start(&[]).await;
    let mut client = server.client().await;
    let mut random = StdRng::seed_from_u64(2);
    for _ in 0..400 {
        let command = command(&mut random, 4);
        client.call(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()).await;
    }
    let mut found = Vec::new();
    for key in client.say("KEYS *").await.parts() {
        let Answer::Text(mut value) = client.call(&[b"DUMP", &key.text()]).await else { continue };
        value.truncate(value.len().saturating_sub(10));
        found.push(value);
    }
    client.say("SAVE").await;
    let folder = client.say("CONFIG GET dir").await.parts().pop().expect("the folder").text();
    let folder = std::path::PathBuf::from(String::from_utf8_lossy(&folder).into_owned());
    found.push(std::fs::read(folder.join("dump.rdb")).expect("the server has saved it"));
    found
}

fn sample_frame(codec: Codec) -> Vec<u8> {
    let json = br#"{"id": 7, "total": 12.50, "tags": ["a", null, true], "at": {"x": -1e3}}"#;
    let document = parse_json(json).and_then(|document| encode(&document));
    let document = document.expect("the document is valid");
    let document = Some((&document.dictionary[..], &document.value[..]));
    let mut batch = BatchBuilder::default();
    for number in 0..20 {
        let key = Key::string(&format!("order-{number}")).expect("the key is short");
        batch.push(&Draft {
            operation: Operation::Update,
            collection: "orders",
            key: key.as_bytes(),
            document,
            before: document,
            committed_ms: 1_700_000_000_000,
        });
    }
    batch.encode(Stamp::default(), codec).bytes().to_vec()
}

fn sample_token() -> Token {
    let sequences = (0..9).map(|shard| (shard, tidegate_proto::Sequence(900))).collect();
    Token { cluster_id: "c".to_owned(), export_id: 5, sequences }
}

fn sample_invitation() -> Invitation {
    let (authority, root) = Authority::create().expect("an authority can be created");
    let subject = Subject::Node { name: "b".to_owned(), hosts: vec!["10.0.0.2".to_owned()] };
    let issued = authority.issue(&subject).expect("a certificate can be issued");
    let identity = InvitedIdentity::new(&root.certificate, &issued);
    Invitation {
        secret: vec![7; 32],
        name: "b".to_owned(),
        address: "10.0.0.2:7400".to_owned(),
        join: vec!["10.0.0.1:7400".to_owned()],
        identity: Some(identity.expect("the certificates are valid")),
    }
}

#[cfg(test)]
mod tests {
    use rand::Rng as _;

    use super::*;
    use crate::damage::damage;

    /// Inputs per parser: a second or two of each.
    const ROUNDS: u32 = 50_000;

    #[tokio::test(flavor = "multi_thread")]
    async fn damaged_input_is_read_or_refused() {
        for parser in Parser::ALL {
            let samples = parser.samples().await;
            samples.iter().for_each(|sample| parser.read(sample));
            read_damaged(parser, &samples);
        }
    }

    fn read_damaged(parser: Parser, samples: &[Vec<u8>]) {
        let mut random = StdRng::seed_from_u64(3);
        for round in 0..ROUNDS {
            let mut input = samples[random.random_range(0..samples.len())].clone();
            let other = &samples[random.random_range(0..samples.len())];
            damage(&mut random, &mut input, other);
            let read = std::panic::catch_unwind(|| parser.read(&input));
            let name = parser.name();
            assert!(read.is_ok(), "{name}, round {round}: {}", input.escape_ascii());
        }
    }
}
