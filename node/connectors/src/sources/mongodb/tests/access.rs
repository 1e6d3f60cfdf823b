//! Logins, rights and certificates.

use std::io::Write as _;

use tempfile::NamedTempFile;

use super::server::Server;
use super::*;
use crate::kit::tls::test_server::Certificates;

const PASSWORD: &str = "100%s@fe/:?";

/// Only its owner may read it, as MongoDB demands of keys.
fn file(content: &str) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(content.as_bytes()).unwrap();
    file
}

#[tokio::test]
async fn the_least_rights_suffice_and_a_new_login_is_taken_up() {
    let key = file("onlyfortests");
    let mut server =
        Deployment::start(NEWEST, 1, &format!("--keyFile {}", key.path().display())).await;
    let user = |name, password, role| doc! { "createUser": name, "pwd": password, "roles": [role] };
    server.run("admin", user("root", "root", "root")).await;
    let url = |login: &str| server.url.replace("//", &format!("//{login}@"));
    server.client = Box::pin(mongodb::Client::with_uri_str(url("root:root"))).await.unwrap();
    let actions = ["find", "changeStream", "listCollections"].map(Bson::from).to_vec();
    let privilege = doc! { "resource": { "db": "shop", "collection": "" }, "actions": actions };
    server
        .run("admin", doc! { "createRole": "least", "privileges": [privilege], "roles": [] })
        .await;
    server.run("admin", user("first", PASSWORD, "least")).await;
    server.run("admin", user("second", PASSWORD, "readAnyDatabase")).await;

    let login = file(&format!("first:{PASSWORD}\n"));
    let by_file = url(&format!("${{file:{}}}", login.path().display()));
    let mut export = Export::start(&by_file, SHOP).await;
    server.collection("a").insert_one(doc! { "_id": 1 }).await.unwrap();
    server.collection("a").update_one(doc! {}, doc! { "$set": { "b": 1 } }).await.unwrap();
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert a 1", "update a 1"]);
    assert_eq!(summary(&export.rows("").await), ["snapshot a 1"]);
    let said = checked(&by_file, SHOP).await;
    assert!(!said.contains("FAILED") && said.contains("headroom is unknown"), "{said}");
    assert_has(&checked(&by_file, "").await, &["FAILED", "readAnyDatabase"]);
    let said = checked(&url("first:canary"), SHOP).await;
    assert!(said.contains("-> check user, password") && !said.contains("canary"), "{said}");

    server.run("admin", doc! { "dropUser": "first" }).await;
    server.collection("a").insert_one(doc! { "_id": 2 }).await.unwrap();
    assert_eq!(export.changes().await.unwrap_err().kind(), ErrorKind::Unavailable);
    std::fs::write(&login, format!("second:{PASSWORD}")).unwrap();
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert a 2"]);
    assert!(!checked(&by_file, "").await.contains("FAILED"));
}

#[tokio::test]
async fn certificates_are_used_and_a_server_without_a_replica_set_is_explained() {
    let certificates = Certificates::new();
    let (theirs, ours) = (certificates.server("mongo.example"), certificates.client("tidegate"));
    let read = |name| std::fs::read_to_string(theirs.join(name)).unwrap();
    let (both, ours) = (file(&["tls.crt", "tls.key"].map(read).concat()), ours.display());
    let options = format!(
        "--tlsMode requireTLS --tlsCAFile {ours}/ca.crt --tlsCertificateKeyFile {}",
        both.path().display()
    );
    let server = Server::start(NEWEST, &options).await;
    let url = format!("mongodb://{}", server.address);
    let ca = format!("ca-file = '{ours}/ca.crt'");
    let all = format!("{ca}\ncertificate-file = '{ours}/tls.crt'\nkey-file = '{ours}/tls.key'");
    let encrypted = format!("{url}/?tls=true");
    let said = tokio::join!(checked(&encrypted, ""), checked(&url, &ca), checked(&url, &all));
    assert_has(
        &said.0,
        &[&format!("FAILED cannot reach MongoDB: {}: ", server.address), "-> set ca-file"],
    );
    assert_has(&said.1, &["FAILED", "certificate-file"]);
    assert_has(&said.2, &["FAILED", "-> change streams need a replica set"]);
}
