//! Tests with certificates and keys as people and their tools save them.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::{
    Authority, Certificate, Files, Invitation, InvitedIdentity, Issued, Protocol, Role, Subject,
    Tls,
};

fn node(name: &str) -> Subject {
    Subject::Node {
        name: name.to_owned(),
        hosts: vec!["10.0.0.1".to_owned(), "a.example".to_owned()],
    }
}

fn client(name: &str, role: Option<Role>) -> Subject {
    Subject::Client { name: name.to_owned(), role }
}

fn save(folder: &Path, ca: &str, issued: &Issued) -> Files {
    issued.save(ca, folder).unwrap();
    Files::at(folder).unwrap()
}

/// Connects `caller` to `server`; returns the caller's certificate and role as the server sees them.
async fn shake(server: &Tls, caller: &Tls) -> std::io::Result<Option<(Certificate, Option<Role>)>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let stream = TcpStream::connect(listener.local_addr()?).await?;
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let connector = TlsConnector::from(caller.client());
    let call = async {
        let mut stream = connector.connect(name, stream).await?;
        stream.write_all(b"x").await?;
        stream.read_u8().await
    };
    let acceptor = TlsAcceptor::from(server.server(Protocol::Grpc).unwrap());
    let answer = async {
        let mut stream = acceptor.accept(listener.accept().await?.0).await?;
        let byte = stream.read_u8().await?;
        stream.write_u8(byte).await?;
        let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
        Ok(chain.map(|chain| server.clients().read(&chain).unwrap()))
    };
    let (called, answered) = tokio::join!(call, answer);
    called.and(answered)
}

#[tokio::test]
async fn a_role_counts_only_from_an_authority_of_our_own() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, root) = Authority::create().unwrap();
    let server =
        Tls::open(save(folder.path(), &root.certificate, &authority.issue(&node("a")).unwrap()));
    let server = server.unwrap();

    let issued = authority.issue(&client("ops", Some(Role::Admin))).unwrap();
    let ops = Tls::open(save(folder.path(), &root.certificate, &issued)).unwrap();
    let (certificate, role) = shake(&server, &ops).await.unwrap().unwrap();
    assert_eq!((certificate.name.as_str(), role), ("ops", Some(Role::Admin)));
    assert!(!certificate.is_node("ops"), "a client's certificate never identifies a node");

    let anonymous = Files { ca: Some(folder.path().join(Files::CA)), own: None };
    let anonymous = Tls::open(anonymous).unwrap();
    assert_eq!(shake(&server, &anonymous).await.unwrap(), None);

    // A company's authority has signed whatever its callers asked for.
    let company = company_authority();
    let foreign = company.issue(&client("ops", Some(Role::Admin))).unwrap();
    let both = format!("{}{}", root.certificate, company.certificate());
    let server = save(folder.path(), &both, &authority.issue(&node("a")).unwrap());
    let server = Tls::open(server).unwrap();
    let foreign = Tls::open(save(folder.path(), &both, &foreign)).unwrap();
    assert_eq!(shake(&server, &foreign).await.unwrap().unwrap().1, None);
}

/// An authority without the mark of `tidegate cert`.
fn company_authority() -> Authority {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "Company");
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap().pem();
    Authority::open(&certificate, &key.serialize_pem()).unwrap()
}

#[tokio::test]
async fn another_authority_is_refused_on_both_sides() {
    let folder = tempfile::tempdir().unwrap();
    let open = |authority: &Authority, trusted: &str, subject| {
        let issued = authority.issue(&subject).unwrap();
        Tls::open(save(folder.path(), trusted, &issued)).unwrap()
    };
    let (one, two) = (Authority::create().unwrap().0, Authority::create().unwrap().0);
    let server = open(&one, one.certificate(), node("a"));
    let stranger = open(&two, one.certificate(), client("ops", None));
    assert!(shake(&server, &stranger).await.is_err());
    let careful = open(&one, two.certificate(), client("ops", None));
    let error = shake(&server, &careful).await.unwrap_err().to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
}

#[tokio::test]
async fn replaced_files_are_used_for_new_connections_only_if_they_fit() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, root) = Authority::create().unwrap();
    let files = save(folder.path(), &root.certificate, &authority.issue(&node("a")).unwrap());
    let tls = Tls::open(files).unwrap();
    assert!(!tls.refresh().unwrap());
    let next = authority.issue(&node("b")).unwrap();
    std::fs::write(folder.path().join(Files::CERTIFICATE), &next.certificate).unwrap();
    let error = tls.refresh().unwrap_err().to_string();
    assert!(error.contains("tls.key does not belong to"), "{error}");
    assert_eq!(tls.certificate().unwrap().name, "a");
    std::fs::write(folder.path().join(Files::KEY), &next.key).unwrap();
    assert!(tls.refresh().unwrap());
    assert_eq!(tls.certificate().unwrap().name, "b");
    shake(&tls, &tls).await.unwrap();
}

#[test]
fn files_are_read_as_windows_and_people_save_them() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, root) = Authority::create().unwrap();
    let issued = authority.issue(&node("a")).unwrap();
    let forms: [fn(&str) -> Vec<u8>; 7] = [
        |text| text.replace('\n', "\r\n").into_bytes(),
        |text| text.replace('\n', "\r").into_bytes(),
        |text| [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
        |text| {
            let units = text.encode_utf16().flat_map(u16::to_le_bytes);
            [0xFF, 0xFE].into_iter().chain(units).collect()
        },
        |text| {
            let units = text.encode_utf16().flat_map(u16::to_be_bytes);
            [0xFE, 0xFF].into_iter().chain(units).collect()
        },
        // As `openssl s_client -showcerts` prints it. The digit is how DER begins, too.
        |text| format!("0 s:CN = a\n{text}").into_bytes(),
        |text| {
            format!("subject=CN = a\n\n  {}  \n", text.trim().replace('\n', "\n  ")).into_bytes()
        },
    ];
    for form in forms {
        let files = Files::in_folder(folder.path());
        let own = files.own.clone().unwrap();
        std::fs::write(folder.path().join(Files::CA), form(&root.certificate)).unwrap();
        std::fs::write(&own.certificate, form(&issued.certificate)).unwrap();
        std::fs::write(&own.key, form(&issued.key)).unwrap();
        assert_eq!(Tls::open(files).unwrap().certificate().unwrap().name, "a");
    }
    // The root first, as it must not be sent.
    let files = save(folder.path(), &root.certificate, &issued);
    let chain = format!("{}{}", root.certificate, issued.certificate);
    std::fs::write(folder.path().join(Files::CERTIFICATE), chain).unwrap();
    assert_eq!(Tls::open(files).unwrap().certificate().unwrap().name, "a");
}

#[test]
fn a_wrong_file_is_named_with_what_it_has() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, root) = Authority::create().unwrap();
    let issued = authority.issue(&node("a")).unwrap();
    let with = |name: &str, text: &str| {
        let files = save(folder.path(), &root.certificate, &issued);
        std::fs::write(folder.path().join(name), text).unwrap();
        Tls::open(files).unwrap_err().to_string()
    };
    let swapped = with(Files::CERTIFICATE, &issued.key);
    assert!(swapped.ends_with("tls.crt has no certificate, only: private key"), "{swapped}");
    let swapped = with(Files::KEY, &issued.certificate);
    assert!(swapped.ends_with("tls.key has no private key, only: certificate"), "{swapped}");
    let empty = with(Files::CA, "");
    assert!(empty.ends_with("ca.crt has no certificate, only: no PEM section"), "{empty}");
    let cut = with(Files::KEY, &issued.key[..issued.key.len() - 30]);
    assert!(cut.ends_with("tls.key is damaged: it is cut short"), "{cut}");
    let locked = with(Files::KEY, "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAA==\n");
    assert!(locked.contains("openssl pkey -in"), "{locked}");
    std::fs::remove_file(folder.path().join(Files::KEY)).unwrap();
    let missing = Files::at(folder.path()).unwrap_err().to_string();
    assert!(missing.contains("tls.key is missing; the folder needs ca.crt, tls.crt"), "{missing}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "certificates begin by this machine's clock")]
fn a_certificate_identifies_its_node_for_a_year() {
    let (authority, _) = Authority::create().unwrap();
    let read = |issued: &Issued| {
        let path = Path::new("a.crt");
        let chain = crate::pem::certificates(path, issued.certificate.as_bytes()).unwrap();
        Certificate::read(&chain[0]).unwrap()
    };
    let first = read(&authority.issue(&node("a")).unwrap());
    assert_eq!(first.hosts, ["10.0.0.1", "a.example", "localhost", "127.0.0.1", "::1"]);
    assert!(first.is_node("a") && first.is_node("a.example"));
    assert!(!first.is_node("b") && !first.is_node("localhost"));
    let (now, days) = (SystemTime::now(), |days: u64| Duration::from_secs(days * 86_400));
    assert!(first.is_valid_at(now) && first.is_valid_at(now + days(364)));
    assert!(!first.is_valid_at(now + days(366)) && !first.is_valid_at(now - days(1)));
    let again = read(&authority.issue(&Subject::of(&first)).unwrap());
    assert_eq!((&again.name, &again.hosts), (&first.name, &first.hosts));
    let ops = client("ops", Some(Role::Viewer));
    let issued = read(&authority.issue(&ops).unwrap());
    assert_eq!(Subject::of(&issued), ops);
}

#[test]
fn an_invitation_has_all_that_a_node_needs() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, root) = Authority::create().unwrap();
    let issued = authority.issue(&node("b")).unwrap();
    let invitation = Invitation {
        secret: vec![7; 32],
        name: "b".to_owned(),
        address: "10.0.0.2:7400".to_owned(),
        join: vec!["10.0.0.1:7400".to_owned()],
        identity: Some(InvitedIdentity::new(&root.certificate, &issued).unwrap()),
    };
    let text = invitation.to_text();
    assert!(text.len() < 2048, "{} characters", text.len());
    let (head, tail) = text.split_at(80);
    let copied = Invitation::from_text(&format!(" {head}\r\n {tail}\n")).unwrap();
    assert_eq!(copied, invitation);
    let files = copied.save_identity(&folder.path().join("tls")).unwrap().unwrap();
    assert_eq!(std::fs::read_to_string(&files.own.as_ref().unwrap().key).unwrap(), issued.key);
    assert_eq!(Tls::open(files).unwrap().certificate().unwrap().name, "b");
    for cut in [text.len() - 1, 100, 5] {
        let error = Invitation::from_text(&text[..cut]).unwrap_err().to_string();
        assert!(error.contains("copy the whole line"), "{error}");
    }
}

#[tokio::test]
async fn the_authorities_of_the_machine_are_trusted_without_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, root) = Authority::create().unwrap();
    let files = save(folder.path(), &root.certificate, &authority.issue(&node("a")).unwrap());
    let server = Tls::open(files.clone()).unwrap();
    let caller = Tls::open(Files { ca: None, ..files }).unwrap();
    assert_eq!(caller.certificate().unwrap().name, "a");
    assert!(caller.server(Protocol::Grpc).is_none(), "clients of theirs are not ours");
    let error = shake(&server, &caller).await.unwrap_err().to_string();
    assert!(error.contains("UnknownIssuer"), "{error}");
}

#[test]
fn a_collection_may_have_authorities_that_are_not_usable() {
    let folder = tempfile::tempdir().unwrap();
    let (_, root) = Authority::create().unwrap();
    let odd = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n";
    let file = folder.path().join("all.pem");
    let open = |text: String| {
        std::fs::write(&file, text).unwrap();
        Tls::open(Files::at(&file).unwrap())
    };
    let trusted = open(format!("{odd}{}", root.certificate)).unwrap().authorities();
    assert_eq!(trusted, root.certificate.replace("\r\n", "\n"));
    let error = open(odd.to_owned()).unwrap_err().to_string();
    assert!(error.ends_with("all.pem has no certificate that is usable"), "{error}");
}

#[test]
fn a_certificate_lasts_no_longer_than_the_last_trusted_authority() {
    let folder = tempfile::tempdir().unwrap();
    let (authority, root) = Authority::create().unwrap();
    let issued = authority.issue(&node("a")).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let ended = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
    let open = |trusted: &str| Tls::open(save(folder.path(), trusted, &issued)).unwrap();
    assert_eq!(open(&ended).ends(), Some(params.not_after.into()));
    let both = open(&format!("{ended}{}", root.certificate));
    assert_eq!(both.ends(), Some(both.certificate().unwrap().ends));
}
