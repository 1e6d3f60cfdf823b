//! Tests of the lake in a bucket.

use std::net::SocketAddr;

use tidegate_transport::Files;
use tokio::process::Command;

use super::*;
use crate::kit::tls::test_server::{Certificates, TlsServer};
use crate::sinks::store::test_server::{Bucket, Moto};

/// The settings of a lake with a prefix of its own.
struct Prefix(toml::Table);

impl Moto {
    fn config(&self, path: &str) -> LakeConfig {
        config(self.address, path)
    }
}

fn config(address: SocketAddr, path: &str) -> LakeConfig {
    let keys = toml::toml! {
        access-key = "test"
        secret-key = "test"
    };
    config_with(keys, &format!("http://{address}"), path)
}

fn config_with(mut table: toml::Table, endpoint: &str, path: &str) -> LakeConfig {
    // The binary does the same on startup. Repeating it is refused, which does no harm.
    drop(rustls::crypto::ring::default_provider().install_default());
    table.insert("allow-http".to_owned(), true.into());
    table.insert("path".to_owned(), path.into());
    table.insert("endpoint".to_owned(), endpoint.into());
    parse("[[sink]]", table).unwrap()
}

#[async_trait]
impl Target for Prefix {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        self.config().open(shard).await
    }

    async fn read(&self, shard: &SinkShard) -> Vec<u64> {
        let store = Store::open(&self.config().address()).unwrap();
        let mut found = Vec::new();
        for number in 1.. {
            let path = names::manifest(shard, number);
            let Some(bytes) = store.get(&path).await.unwrap() else { break };
            for file in Manifest::decode(&bytes, shard, number).unwrap().files {
                let bytes = store.get(&file.path).await.unwrap().unwrap();
                found.extend(groups(&bytes).iter().flat_map(sequences));
            }
        }
        found
    }
}

impl Prefix {
    fn config(&self) -> LakeConfig {
        parse("[[sink]]", self.0.clone()).unwrap()
    }
}

#[tokio::test]
async fn the_lake_keeps_the_contract_on_s3() {
    keeps_the_contract_in(&Bucket::s3().await).await;
}

#[tokio::test]
async fn the_lake_keeps_the_contract_on_google() {
    keeps_the_contract_in(&Bucket::google().await).await;
}

#[tokio::test]
async fn the_lake_keeps_the_contract_on_azure() {
    keeps_the_contract_in(&Bucket::azure().await).await;
}

async fn keeps_the_contract_in(bucket: &Bucket) {
    contract::keeps_the_contract(|| Prefix(bucket.place())).await;
    let checks = Prefix(bucket.place()).config().check().await;
    assert!(checks.iter().all(|check| check.passed), "{checks:?}");
}

#[tokio::test]
async fn a_missing_container_and_a_wrong_key_of_azure_say_what_to_do() {
    let bucket = Bucket::azure().await;
    let cases =
        [("path", "az://none@acme/x", "create it"), ("secret-key", "d3Jvbmc=", "not permitted")];
    for (name, value, advice) in cases {
        let mut settings = bucket.place();
        settings.insert(name.to_owned(), value.into());
        let error = refused(Prefix(settings).config()).await;
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        assert!(error.to_string().contains(advice), "{error}");
    }
}

#[tokio::test]
async fn a_store_with_an_authority_of_its_own_is_trusted_by_file() {
    let moto = Moto::start().await;
    let certificates = Certificates::new();
    let front = TlsServer::start_for_all(&certificates, moto.address).await;
    let ca_file = certificates.client("a").join(Files::CA).display().to_string();
    let config = |ca_file: Option<&str>| {
        let mut table = toml::toml! {
            access-key = "test"
            secret-key = "test"
        };
        table.extend(ca_file.map(|file| ("ca-file".to_owned(), file.into())));
        config_with(table, &format!("https://{}", front.address), "s3://lake/encrypted")
    };
    drop(open(&config(Some(&ca_file)), &shard(1)).await.unwrap());
    let error = refused(config(None)).await.to_string();
    assert!(error.contains("invalid peer certificate: UnknownIssuer"), "{error}");
    let error = refused(config(Some("/nowhere"))).await.to_string();
    assert!(error.contains("ca-file cannot be used: read /nowhere"), "{error}");
}

async fn refused(config: LakeConfig) -> Error {
    match open(&config, &shard(1)).await {
        Ok(_) => panic!("the sink was opened"),
        Err(error) => error,
    }
}

#[tokio::test]
async fn errors_of_s3_are_short() {
    let moto = Moto::start().await;
    let missing = refused(moto.config("s3://missing/x")).await;
    assert_eq!(missing.kind(), ErrorKind::Config);
    assert!(
        missing.to_string().contains("create it: the store answered NoSuchBucket"),
        "{missing}"
    );
    let address = moto.address;
    drop(moto);
    let down = refused(config(address, "s3://lake/x")).await;
    assert_eq!(down.kind(), ErrorKind::Unavailable);
    assert!(down.to_string().ends_with("the store cannot be reached"), "{down}");
}

/// Makes moto check whether an object exists, and write it a moment later.
const RACY: &str = "
import time
from moto.s3.responses import S3Response
between = S3Response._get_checksum
def late(*given):
    time.sleep(0.2)
    return between(*given)
S3Response._get_checksum = late
";

#[tokio::test]
async fn a_store_whose_conditional_writes_are_not_atomic_is_refused() {
    let moto = Moto::start_after(RACY).await;
    let lake = || moto.config("s3://lake/x");
    let error = refused(lake()).await;
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("cannot keep two owners apart"), "{error}");
    let checks = lake().check().await;
    assert!(!checks[0].passed && checks[0].detail.contains("two owners"), "{checks:?}");
}

#[tokio::test]
async fn a_probe_asks_only_whether_the_store_is_there() {
    let moto = Moto::start_after(NO_CONDITIONAL_WRITES).await;
    let lake = moto.config("s3://lake/x");
    assert!(lake.answers().await);
    drop(moto);
    assert!(!lake.answers().await);
}

/// Makes moto refuse conditional writes, as old gateways do.
const NO_CONDITIONAL_WRITES: &str = "
from moto.s3.responses import S3Response
put = S3Response.put_object
def refuse(self):
    return (501, {}, '') if self.headers.get('If-None-Match') else put(self)
S3Response.put_object = refuse
";

#[tokio::test]
async fn a_store_without_conditional_writes_is_refused_with_the_reason() {
    let moto = Moto::start_after(NO_CONDITIONAL_WRITES).await;
    let error = refused(moto.config("s3://lake/x")).await;
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("`If-None-Match: *`); use another"), "{error}");
}

/// Creates a role that may use the bucket, prints the credentials of a session, and makes moto
/// verify all later signatures.
const CREATE_SESSION: &str = r#"
import boto3, json, sys, urllib.request
url = sys.argv[1]
def client(name):
    return boto3.client(name, endpoint_url=url, region_name="us-east-1")
def policy(**allowed):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **allowed}]})
trust = policy(Principal={"AWS": "*"}, Action="sts:AssumeRole")
role = client("iam").create_role(RoleName="lake", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
rights = policy(Action="s3:*", Resource="*")
client("iam").put_role_policy(RoleName="lake", PolicyName="lake", PolicyDocument=rights)
session = client("sts").assume_role(RoleArn=role, RoleSessionName="test")["Credentials"]
plain = {"Content-Type": "text/plain"}
urllib.request.urlopen(urllib.request.Request(url + "/moto-api/reset-auth", b"0", plain))
print(session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"])
"#;
/// The URL of moto, for a test that runs in its own process.
const ENDPOINT: &str = "TIDEGATE_TEST_S3";

/// A process with these credentials in its environment, which cannot find any others.
fn with_credentials(program: impl AsRef<std::ffi::OsStr>, keys: [&str; 3]) -> Command {
    let mut command = Command::new(program);
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    command.envs(names.into_iter().zip(keys)).env_remove("AWS_PROFILE");
    command.env("AWS_EC2_METADATA_DISABLED", "true").kill_on_drop(true);
    command.envs(["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].map(|it| (it, "/dev/null")));
    command
}

/// METHOD: an environment belongs to a process, so this test starts itself again, like a node with
/// the credentials of a role: a key, a secret, and the token that must accompany them.
#[tokio::test]
async fn a_node_finds_its_own_credentials_like_every_aws_program() {
    if let Some(endpoint) = std::env::var_os(ENDPOINT) {
        let endpoint = endpoint.into_string().unwrap();
        let config = config_with(toml::Table::new(), &endpoint, "s3://lake/own");
        let mut opened = open(&config, &shard(1)).await.unwrap();
        opened.sink.write(&batch(1, 3)).await.unwrap();
        opened.sink.flush().await.unwrap();
        return;
    }
    let moto = Moto::start().await;
    let endpoint = format!("http://{}", moto.address);
    let mut setup = with_credentials(python(), ["test", "test", ""]);
    let created = setup.args(["-c", CREATE_SESSION, &endpoint]).output().await.unwrap();
    let session = String::from_utf8(created.stdout).unwrap();
    let keys: Vec<&str> = session.split_whitespace().collect();
    let &[id, secret, token] = &keys[..] else { panic!("{:?}", created.stderr) };

    let (_, module) = module_path!().split_once("::").unwrap();
    let own = format!("{module}::a_node_finds_its_own_credentials_like_every_aws_program");
    let node = async |keys: [&str; 3]| {
        let mut node = with_credentials(std::env::current_exe().unwrap(), keys);
        let output = node.args(["--exact", &own]).env(ENDPOINT, &endpoint).output().await.unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (passed, output) = node([id, secret, token]).await;
    assert!(passed && output.contains("1 passed"), "{output}");
    let (passed, output) = node([id, "another", token]).await;
    assert!(!passed && output.contains("SignatureDoesNotMatch"), "{output}");
}
