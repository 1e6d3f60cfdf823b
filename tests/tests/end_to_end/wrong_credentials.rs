//! Every RPC and every HTTP route against every kind of wrong credential.

use std::path::PathBuf;
use std::process::Command;

use prost::Message as _;
use prost_types::FileDescriptorSet;
use serde_json::{Value, json};
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::{DESCRIPTORS, Role, SubscribeRequest, SubscribeStart};
use tidegate_tests::certificates::Certificates;
use tidegate_tests::cluster::{Cluster, binaries, binary, cluster_lock};
use tidegate_tests::faketime;
use tidegate_tests::jwt::JwtIssuer;
use tidegate_tests::machine::stdout_of;
use tidegate_tests::setup::Setup;

use crate::credential::{Credential, is_refusal};
use crate::stage::run_ok;
use crate::tokens::{expired_token, token};

const ISSUER: &str = "https://login.example/";

/// What a viewer may call, by the last part of the path.
const VIEWER: &str = "Status ListExports ListShards ListNodes ListGaps PlanRebalance Doctor \
                      ListTables ListWindows GetWindow ListLetters ListSubscriptions \
                      GetVerification GetRewind ListErasures ServerReflectionInfo metrics readyz";
/// What an operator may call, too.
const OPERATOR: &str = "Plan Apply SetExportState SetExportRate DeleteExport MoveShard SplitShard \
                        SetPosition StartSnapshot PauseSnapshot CancelSnapshot RepairGap CordonNode \
                        ListSchemas CutWindow LeaveOutShard VerifyWindow ReplayLetters PurgeLetters \
                        ResetSubscription DeleteSubscription TryTransforms StartVerification \
                        CancelVerification StartRewind CancelRewind EraseKeys";
/// What an admin may call, too. The rest is for nodes.
const ADMIN: &str = "PromoteNode RemoveNode InviteNode FinishUpgrade ListAccess GrantAccess \
                     RevokeAccess RequireAccess CreateToken ListAudit Subscribe ReadLetters \
                     ListDifferences TraceKey TakeBackup RestoreExport";
/// Only shows that the node is alive.
const ANYONE: &str = "Check Watch livez";
const FEED: &str = "/tidegate.v1.Feed/Subscribe";
/// The store of `tidegated dev`, which a node does not serve.
const STORE: &str = "/tidegate.v1.Documents/";

/// A row of the matrix.
struct Case {
    what: &'static str,
    credential: Credential,
    /// What it may call beside [`ANYONE`].
    may: &'static [&'static str],
    /// Whether it gets as far as calling something.
    connects: bool,
}

impl Case {
    fn new(what: &'static str, credential: Credential) -> Self {
        Self { what, credential, may: &[], connects: true }
    }

    fn may(&self, path: &str) -> bool {
        let mut names = self.may.iter().chain([&ANYONE]).flat_map(|names| names.split(' '));
        names.any(|name| path.rsplit('/').next() == Some(name))
    }

    /// Calls everything with an empty message, and the feed of `orders`.
    async fn check(&self, address: &str, metrics: &str) {
        let Self { what, credential, .. } = self;
        for path in methods() {
            if !self.connects {
                // Our own client would not even show such a certificate.
                assert_eq!(credential.get(address, &path).0, 0, "{what} at {path}");
                continue;
            }
            let start = SubscribeStart { export: "orders".to_owned(), ..SubscribeStart::default() };
            let kind = (path == FEED).then_some(Kind::Start(start));
            let outcome = credential.call(address, &path, SubscribeRequest { kind }).await;
            let refused = outcome.as_ref().is_err_and(is_refusal);
            assert_ne!(refused, self.may(&path), "{what} at {path}: {outcome:?}");
        }
        for path in ["/livez", "/readyz", "/metrics"] {
            let (status, _) = credential.get(metrics, path);
            let wanted: &[u32] = match () {
                () if !self.connects => &[0],
                () if self.may(path) => &[200],
                () => &[401, 403],
            };
            assert!(wanted.contains(&status), "{what} at {path}: {status}");
        }
    }
}

/// The paths of all methods that nodes serve.
fn methods() -> Vec<String> {
    let sets = [DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET];
    let mut paths = vec!["/grpc.reflection.v1.ServerReflection/ServerReflectionInfo".to_owned()];
    for file in sets.iter().flat_map(|set| FileDescriptorSet::decode(*set).unwrap().file) {
        for service in &file.service {
            let name = format!("/{}.{}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| format!("{name}/{}", method.name())));
        }
    }
    paths.retain(|path| !path.starts_with(STORE));
    paths
}

fn claims(name: &str, seconds: i64) -> Value {
    let expires = tidegate_connectors::kit::clock::now_ms() / 1000 + seconds;
    json!({"iss": ISSUER, "aud": "tidegate", "sub": name, "exp": expires})
}

/// A client's certificate of another authority, which trusts ours.
fn foreign(certificates: &Certificates) -> PathBuf {
    let folder = certificates.folder().join("elsewhere");
    for arguments in [&["create-ca"][..], &["create-client", "ops", "--role", "admin"]] {
        let mut command = Command::new(binary("tidegate"));
        let output =
            command.arg("cert").args(arguments).arg("--dir").arg(&folder).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    std::fs::copy(certificates.folder().join("ca.crt"), folder.join("ops/ca.crt")).unwrap();
    folder.join("ops")
}

/// A certificate with a PKCS#1 key, from an intermediate authority of a company that the running node
/// is told to trust. It is good for servers, too, and claims the role of an admin.
fn of_company(certificates: &Certificates) -> PathBuf {
    let script = "set -e; mkdir company; cd company
        new='req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        openssl $new -subj /CN=root -keyout root.key -out root.crt
        openssl $new -subj /CN=issuing -keyout issuing.key -out issuing.crt -CA root.crt -CAkey root.key
        openssl genrsa -traditional -out tls.key 2048
        openssl req -x509 -subj /CN=wiki -key tls.key -out tls.crt -CA issuing.crt -CAkey issuing.key \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=URI:tidegate:role:admin
        cat issuing.crt >>tls.crt; cp ../ca.crt .; cat root.crt >>../node0/ca.crt";
    let mut command = Command::new("bash");
    command.args(["-c", script]).current_dir(certificates.folder());
    stdout_of(command).unwrap();
    certificates.folder().join("company")
}

/// A certificate that ended long ago.
fn expired(certificates: &Certificates) -> PathBuf {
    let mut command = Command::new(binary("tidegate"));
    command.args(["cert", "create-client", "late", "--role", "admin", "--dir"]);
    command.arg(certificates.folder()).env("FAKETIME", "-3000d");
    let output = command.env("LD_PRELOAD", faketime::library().unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    certificates.folder().join("late")
}

async fn cases(cluster: &Cluster, issuer: &JwtIssuer) -> Vec<Case> {
    let certificates = cluster.certificates();
    let revoked = token(cluster, &["gone", "--role", "admin"]);
    run_ok(cluster, &["token", "revoke", "gone"]);
    let late = expired_token(cluster, Role::Admin).await;
    let banned = certificates.client("banned", &["--role", "admin"]);
    run_ok(cluster, &["access", "revoke", "banned"]);
    run_ok(cluster, &["access", "grant", "--jwt", "sam", "--role", "admin"]);
    let with = |what, token| Case::new(what, Credential::token(certificates, token));
    let shown = |what, folder| Case::new(what, Credential::certificate(folder));
    let company = of_company(certificates);
    cluster.until("the company is trusted", |it| it.log(0).contains("replaced certificates")).await;
    let operator = token(cluster, &["ci", "--role", "operator"]);
    let subscriber = token(cluster, &["follower", "--export", "orders"]);
    let viewer = certificates.client("viewer", &["--role", "viewer"]);
    vec![
        with("no credential", String::new()),
        with("an expired token", late),
        with("a revoked token", revoked),
        with("another cluster's token", format!("tgt_{}", "0a".repeat(32))),
        with("a subscriber of another export", token(cluster, &["reader", "--export", "other"])),
        with("an expired JWT", issuer.sign(&claims("sam", -100))),
        with("a JWT of another issuer", JwtIssuer::new("1").sign(&claims("sam", 100))),
        with("a JWT without a grant", issuer.sign(&claims("eve", 100))),
        shown("a certificate without a grant", certificates.client("stranger", &[])),
        shown("a revoked certificate", banned),
        shown("a node that was not admitted", certificates.node("z", "127.0.0.1")),
        shown("a company's certificate without a grant", company),
        Case { may: &["Subscribe"], ..with("a subscriber", subscriber) },
        Case { may: &[VIEWER], ..shown("a viewer", viewer) },
        Case { may: &[VIEWER, OPERATOR], ..with("an operator", operator) },
        Case {
            may: &[VIEWER, OPERATOR, ADMIN],
            ..with("an admin", issuer.sign(&claims("sam", 1000)))
        },
        Case { connects: false, ..shown("an expired certificate", expired(certificates)) },
        Case { connects: false, ..shown("another cluster's certificate", foreign(certificates)) },
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_refuses_every_wrong_credential() {
    let _lock = cluster_lock().await;
    let folder = tempfile::tempdir().unwrap();
    let (issuer, keys) = (JwtIssuer::new("1"), folder.path().join("keys.json"));
    std::fs::write(&keys, json!({"keys": [issuer.key()]}).to_string()).unwrap();
    let settings = format!(
        "[issuer]\nname = {ISSUER:?}\naudience = \"tidegate\"\nkeys = {keys:?}\n[limits]\n\
         failed-logins-per-minute = 100000\n"
    );
    let setup = Setup::on_loopback();
    let (address, metrics) = (setup.address.clone(), setup.metrics.clone());
    let cluster = Cluster::start_secured_with(&binaries(), vec![setup], &settings).await;
    for case in cases(&cluster, &issuer).await {
        case.check(&address, &metrics).await;
    }
    // With a valid certificate, `get` does reach the gRPC port.
    let admin = Credential::certificate(cluster.certificates().folder().join("tests"));
    assert_ne!(admin.get(&address, "/").0, 0);
}
