//! TLS, logins, rights and quotas.

use std::path::Path;

use tidegate_transport::{Authority, Subject};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::proxy::receive;
use super::*;
use crate::ports::free_address;

/// Numbers of Kafka's protocol: requests with their versions, kinds of resources, and operations.
const CREATE_ACLS: [u8; 4] = [0, 30, 0, 1];
const ALTER_QUOTAS: [u8; 4] = [0, 49, 0, 0];
const TOPIC: u8 = 2;
const TRANSACTIONAL_ID: u8 = 5;
const READ: u8 = 3;
const WRITE: u8 = 4;
const CREATE: u8 = 5;

/// A broker where `admin` and the client certificate may do everything, and `dana` nothing.
struct Secured {
    broker: Kafka,
    with_login: String,
    with_certificate: String,
    folder: tempfile::TempDir,
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_name_the_setting_or_the_right() {
    let secured = Secured::start().await;
    each_way_to_log_in_works(&secured).await;
    wrong_credentials_are_named(&secured).await;
    the_rights_of_the_manual_are_enough(&secured).await;
    a_quota_is_named(&secured.broker).await;
}

async fn each_way_to_log_in_works(secured: &Secured) {
    let login =
        |mechanism| secured.login("admin", "right", "ca", &format!("mechanism = '{mechanism}'"));
    let logins = ["plain", "scram-sha-256", "SCRAM-SHA-512"].map(login);
    for case in logins.into_iter().chain([secured.certified("client")]) {
        let checks = SinkSettings::check(&case.config).await;
        assert!(checks.len() == 3 && checks.iter().all(|check| check.passed), "{checks:?}");
        case.deliver(&batch(1, 2)).await.unwrap();
        assert_eq!(case.read(&shard(1)).await, [1, 2]);
    }
}

async fn wrong_credentials_are_named(secured: &Secured) {
    for (case, words) in [
        (secured.login("admin", "wrong", "ca", ""), "`password`"),
        (secured.login("admin", "wrong", "ca", "mechanism = 'scram-sha-256'"), "`password`"),
        (secured.login("admin", "right", "stranger", ""), "`ca-file`"),
        (secured.certified("stranger"), "`certificate-file`"),
    ] {
        assert_refused(case.open(&shard(1)).await, ErrorKind::Config, &[words]);
        let checks = SinkSettings::check(&case.config).await;
        assert!(!checks[0].passed && !checks[0].detail.contains("canary"), "{checks:?}");
    }
    let plain = format!("brokers = '{}'\nconnect-timeout-ms = 1000", secured.with_login);
    let refused = Case::new(&secured.broker, &plain).open(&shard(1)).await;
    assert_refused(refused, ErrorKind::Unavailable, &["`tls`"]);
}

async fn the_rights_of_the_manual_are_enough(secured: &Secured) {
    let case = secured.login("dana", "right", "ca", "");
    for (kind, prefix, operation, words) in [
        (TOPIC, case.topic(""), WRITE, "grant the user"),
        (TOPIC, case.topic(""), CREATE, "grant the user"),
        (TOPIC, case.topic("checkpoints"), READ, "grant the user"),
        (TRANSACTIONAL_ID, "tidegate.".to_owned(), WRITE, "`transactional-id-prefix`"),
    ] {
        assert_refused(case.deliver(&batch(1, 2)).await, ErrorKind::Config, &[words]);
        // One rule: for names with this prefix, from any host, allow.
        let rule = [&[0, 0, 0, 1, kind], &text(&prefix)[..], &[4], &text("User:dana"), &text("*")];
        request(&secured.broker, CREATE_ACLS, &[&rule.concat(), &[operation, 3]]).await;
    }
    case.deliver(&batch(1, 2)).await.unwrap();
    assert_eq!(case.read(&shard(1)).await, [1, 2]);
}

async fn a_quota_is_named(broker: &Kafka) {
    let (one, rate) = (&[0, 0, 0, 1][..], 2_000_f64.to_be_bytes());
    let (client, key) = ([text("client-id"), text("slow")].concat(), text("producer_byte_rate"));
    request(broker, ALTER_QUOTAS, &[one, one, &client, one, &key, &rate, &[0, 0]]).await;
    let settings = "commit-timeout-ms = 5000\n[properties]\nclient.id = 'slow'\nbatch.size = 20000";
    let refused = Case::new(broker, settings).deliver(&batch(1, 10_000)).await;
    assert_refused(refused, ErrorKind::Unknown, &["quota", "`batch-bytes`"]);
}

/// Makes a request that the library does not offer, and gives the broker time to apply it.
async fn request(broker: &Kafka, kind: [u8; 4], body: &[&[u8]]) {
    let request = [&kind[..], &[0; 4], &text("tests"), &body.concat()].concat();
    let mut stream = TcpStream::connect(broker.address()).await.unwrap();
    stream.write_u32(request.len().try_into().unwrap()).await.unwrap();
    stream.write_all(&request).await.unwrap();
    // After size, number of the request, throttle time and count: the first result's error code.
    assert_eq!(receive(&mut stream).await.unwrap()[16..18], [0, 0]);
    tokio::time::sleep(Duration::from_secs(1)).await;
}

fn text(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}

impl Secured {
    async fn start() -> Self {
        let (folder, with_login, with_certificate) =
            (tempfile::tempdir().unwrap(), free_address(), free_address());
        write_credentials(folder.path());
        let (at, module) =
            (folder.path().display(), "sasl.jaas.config=org.apache.kafka.common.security");
        let settings = format!(
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\n\
             listener.name.sasl_ssl.plain.{module}.plain.PlainLoginModule required \
             user_admin=\"sesame\" user_dana=\"sesame\";\n\
             listener.name.sasl_ssl.scram-sha-256.{module}.scram.ScramLoginModule required;\n\
             listener.name.sasl_ssl.scram-sha-512.{module}.scram.ScramLoginModule required;\n\
             ssl.keystore.type=PEM\nssl.keystore.location={at}/broker\nssl.client.auth=required\n\
             ssl.truststore.type=PEM\nssl.truststore.location={at}/ca\n\
             ssl.principal.mapping.rules=RULE:^.+$/admin/\nsuper.users=User:ANONYMOUS;User:admin\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n"
        );
        let listeners = [("SASL_SSL", &with_login), ("SSL", &with_certificate)];
        let options = KafkaOptions {
            listeners: listeners.map(|(name, at)| (name, at.clone(), at.clone())).into(),
            scram: [256, 512]
                .map(|bits| format!("SCRAM-SHA-{bits}=[name=admin,password=sesame]"))
                .into(),
            settings,
            optimized: false,
            newest: true,
        };
        Self { broker: Kafka::start(options).await, with_login, with_certificate, folder }
    }

    /// `password` and `authority` name files of [`write_credentials`].
    fn login(&self, user: &str, password: &str, authority: &str, more: &str) -> Case<'_> {
        let (brokers, at) = (&self.with_login, self.folder.path().display());
        let settings = format!(
            "brokers = '{brokers}'\nuser = '{user}'\npassword = '${{file:{at}/{password}}}'\n\
             ca-file = '{at}/{authority}'\n{more}"
        );
        Case::new(&self.broker, &settings)
    }

    fn certified(&self, file: &str) -> Case<'_> {
        let (brokers, at) = (&self.with_certificate, self.folder.path().display());
        let settings = format!(
            "brokers = '{brokers}'\nca-file = '{at}/ca'\ncertificate-file = '{at}/{file}'\n\
             key-file = '{at}/{file}'"
        );
        Case::new(&self.broker, &settings)
    }
}

/// The client's file is as an editor on Windows saves it.
fn write_credentials(folder: &Path) {
    let ((ours, root), (other, _)) = (Authority::create().unwrap(), Authority::create().unwrap());
    let issue = |authority: &Authority, subject| {
        let issued = authority.issue(subject).unwrap();
        issued.certificate + &issued.key
    };
    let broker = Subject::Node { name: "broker".into(), hosts: vec!["127.0.0.1".into()] };
    let client = Subject::Client { name: "client".into(), role: None };
    for (name, text) in [
        ("ca", root.certificate),
        ("broker", issue(&ours, &broker)),
        ("client", format!("\u{feff}{}", issue(&ours, &client).replace('\n', "\r\n"))),
        ("stranger", issue(&other, &client)),
        ("right", "sesame\n".into()),
        ("wrong", "canary\n".into()),
    ] {
        std::fs::write(folder.join(name), text).unwrap();
    }
}
