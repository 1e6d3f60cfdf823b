//! A Kafka broker for tests, and a consumer of what was committed to it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Headers as _};
use rdkafka::metadata::MetadataPartition;
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use crate::ports::free_address;

/// Where the install script puts the jars of each version, below the home folder.
const JARS: &str = ".cache/tidegate/servers/kafka=";
const NEWEST: &str = "4.4.0";
/// The newest whose transactions survive a partition without a leader (KAFKA-20734).
const SOUND: &str = "4.2.2";
const CLUSTER_ID: &str = "dGlkZWdhdGUtdGVzdHMtMQ";
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lets one broker have transactions.
const SETTINGS: &str = "controller.listener.names=CONTROLLER\n\
    offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n\
    transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
    transaction.state.log.num.partitions=1\nlog.cleaner.dedupe.buffer.size=8388608\n\
    broker.session.timeout.ms=6000\nbroker.heartbeat.interval.ms=500\n";

/// How a broker differs from the plainest.
#[derive(Clone, Debug, Default)]
pub struct KafkaOptions {
    /// Further listeners: `OTHER`, `SSL` or `SASL_SSL`; its address; and the one that it advertises.
    pub listeners: Vec<(&'static str, String, String)>,
    /// Lines of its settings file.
    pub settings: String,
    /// Users, as `--add-scram` takes them.
    pub scram: Vec<String>,
    /// Uses Java's optimizing compiler, which takes a core for the first minute.
    pub optimized: bool,
    /// The newest version. Do not kill or freeze it while it has transactions: it may lose them.
    pub newest: bool,
}

/// A broker. Dropping it kills it.
#[derive(Debug)]
pub struct Kafka {
    address: String,
    controller: String,
    options: KafkaOptions,
    process: Option<Child>,
    folder: tempfile::TempDir,
}

/// A record, as a consumer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumed {
    /// Where it is.
    pub partition: i32,
    /// Within its partition.
    pub offset: i64,
    /// Empty if it has none.
    pub key: String,
    /// `None` for a tombstone.
    pub value: Option<String>,
    /// By name.
    pub headers: BTreeMap<String, String>,
}

impl Kafka {
    /// Starts a cluster of one broker, which is its controller too.
    ///
    /// # Panics
    ///
    /// If it is not installed or does not start. The other methods panic likewise.
    pub async fn start(options: KafkaOptions) -> Self {
        Self::launch(options, 1, free_address()).await
    }

    /// Starts a second broker of this one's cluster.
    pub async fn start_another(&self) -> Self {
        Self::launch(self.options.clone(), 2, self.controller.clone()).await
    }

    async fn launch(options: KafkaOptions, id: u32, controller: String) -> Self {
        let folder = tempfile::tempdir().expect("the folder for temporary files can be written");
        let mut broker =
            Self { address: free_address(), controller, options, process: None, folder };
        std::fs::write(broker.file("settings"), broker.settings(id)).expect("the folder exists");
        let mut format = broker.java("kafka.tools.StorageTool");
        format.args(["format", "--cluster-id", CLUSTER_ID, "--config", "settings"]);
        format.args(broker.options.scram.iter().flat_map(|user| ["--add-scram", user]));
        assert!(format.status().await.is_ok_and(|it| it.success()), "{}", broker.log());
        broker.resume().await;
        broker
    }

    fn settings(&self, id: u32) -> String {
        let Self { address, controller, options, .. } = self;
        let mut listeners = format!("PLAINTEXT://{address}");
        let (mut advertised, mut roles) = (listeners.clone(), "broker");
        for (name, address, outside) in &options.listeners {
            listeners += &format!(",{name}://{address}");
            advertised += &format!(",{name}://{outside}");
        }
        if id == 1 {
            listeners += &format!(",CONTROLLER://{controller}");
            roles = "broker,controller";
        }
        format!(
            "{SETTINGS}node.id={id}\nprocess.roles={roles}\nlog.dirs={}\nlisteners={listeners}\n\
             advertised.listeners={advertised}\ncontroller.quorum.voters=1@{controller}\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,\
             OTHER:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL\n{}",
            self.file("data").display(),
            options.settings
        )
    }

    fn java(&self, class: &str) -> Command {
        let version = if self.options.newest { NEWEST } else { SOUND };
        let jars = std::env::home_dir().unwrap_or_default().join(format!("{JARS}{version}"));
        assert!(jars.exists(), "{} is missing; run deploy/install-deps.sh", jars.display());
        let log = || File::options().create(true).append(true).open(self.file("log"));
        let log = || log().expect("the folder exists");
        let mut java = Command::new("java");
        java.args([
            "-Xmx512m",
            "-XX:+UseSerialGC",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        ]);
        java.args((!self.options.optimized).then_some("-XX:TieredStopAtLevel=1"));
        java.arg("-cp").arg(jars.join("*")).arg(class).current_dir(&self.folder);
        java.stdin(Stdio::null()).stdout(log()).stderr(log()).kill_on_drop(true);
        java
    }

    /// Starts it again after [`Kafka::kill`], with what it had.
    pub async fn resume(&mut self) {
        if let Some(mut killed) = self.process.take() {
            drop(killed.kill().await);
        }
        let mut process = self.java("kafka.Kafka").arg("settings").spawn().expect("java starts");
        let end = Instant::now() + TIMEOUT;
        let others = self.options.listeners.iter().map(|(_, address, _)| address);
        for address in others.chain([&self.address]) {
            while TcpStream::connect(address).await.is_err() {
                let runs = matches!(process.try_wait(), Ok(None));
                assert!(runs && Instant::now() < end, "Kafka does not start: {}", self.log());
                sleep(POLL_INTERVAL).await;
            }
        }
        self.process = Some(process);
    }

    /// Ends it by SIGKILL.
    pub fn kill(&self) {
        self.signal("KILL");
    }

    /// Sends the signal of this name, such as `STOP`.
    pub fn signal(&self, name: &str) {
        let id = self.process.as_ref().and_then(Child::id).expect("it was started").to_string();
        let sent = std::process::Command::new("kill").args(["-s", name, &id]).status();
        assert!(sent.is_ok_and(|status| status.success()), "the broker has gone");
    }

    /// `HOST:PORT` of its plain listener, on loopback.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The folder with one folder for each partition.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.file("data")
    }

    /// Settings of a client of it.
    #[must_use]
    pub fn client(&self) -> ClientConfig {
        ClientConfig::new().set("bootstrap.servers", &self.address).clone()
    }

    /// Returns when the topic can be seen.
    pub async fn create_topic(&self, name: &str, partitions: i32, properties: &[(&str, &str)]) {
        let topic = NewTopic::new(name, partitions, TopicReplication::Fixed(1));
        let topic = NewTopic { config: properties.to_vec(), ..topic };
        let admin = self.admin();
        let created = admin.create_topics([&topic], &AdminOptions::new());
        assert_eq!(created.await, Ok(vec![Ok(name.to_owned())]));
        self.wait_for_topic(name, true).await;
    }

    /// Returns when the topic is gone.
    pub async fn delete_topic(&self, name: &str) {
        let admin = self.admin();
        let deleted = admin.delete_topics(&[name], &AdminOptions::new());
        assert_eq!(deleted.await, Ok(vec![Ok(name.to_owned())]));
        self.wait_for_topic(name, false).await;
    }

    async fn wait_for_topic(&self, name: &str, exists: bool) {
        let end = Instant::now() + TIMEOUT;
        while self.topics().contains(name) != exists {
            assert!(Instant::now() < end, "the broker has not learnt of {name}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The names of all topics.
    #[must_use]
    pub fn topics(&self) -> BTreeSet<String> {
        let all = self.admin().inner().fetch_metadata(None, TIMEOUT).expect("the broker answers");
        all.topics().iter().map(|topic| topic.name().to_owned()).collect()
    }

    /// All that [`Kafka::consume`] finds.
    #[must_use]
    pub fn read(&self, topic: &str) -> Vec<Consumed> {
        let mut all = Vec::new();
        self.consume(topic, |record| all.push(record));
        all
    }

    /// Calls `each` for the committed records of `topic`, in the order of each partition. Waits until
    /// the transactions that are open now have ended.
    pub fn consume(&self, topic: &str, mut each: impl FnMut(Consumed)) {
        let [all, committed] = ["read_uncommitted", "read_committed"].map(|it| self.consumer(it));
        let found = all.fetch_metadata(Some(topic), TIMEOUT).expect("the broker answers");
        let mut open: BTreeSet<_> =
            found.topics()[0].partitions().iter().map(MetadataPartition::id).collect();
        let (mut partitions, deadline) = (TopicPartitionList::new(), Instant::now() + TIMEOUT);
        for id in &open {
            let end =
                |of: &BaseConsumer| of.fetch_watermarks(topic, *id, TIMEOUT).ok().map(|it| it.1);
            let mut written = end(&all);
            while written.is_none() || end(&committed) < written {
                assert!(Instant::now() < deadline, "a transaction stays open in {topic}");
                std::thread::park_timeout(POLL_INTERVAL);
                written = written.or_else(|| end(&all));
            }
            partitions.add_partition_offset(topic, *id, Offset::Offset(0)).expect("it is valid");
        }
        committed.assign(&partitions).expect("the partitions exist");
        while !open.is_empty() {
            match committed.poll(TIMEOUT).expect("the topic can be read") {
                Ok(record) => each(consumed(&record)),
                Err(KafkaError::PartitionEOF(id)) => drop(open.remove(&id)),
                Err(error) => assert!(Instant::now() < deadline, "{topic}: {error}"),
            }
        }
    }

    fn consumer(&self, isolation: &str) -> BaseConsumer {
        let mut client = self.client();
        client.set("isolation.level", isolation).set("enable.partition.eof", "true");
        client.set("group.id", "tests").set("enable.auto.commit", "false");
        client.set("fetch.wait.max.ms", "10").set("fetch.queue.backoff.ms", "10");
        client.set("auto.offset.reset", "earliest").create().expect("the settings are valid")
    }

    fn admin(&self) -> AdminClient<DefaultClientContext> {
        self.client().create().expect("the settings are valid")
    }

    fn file(&self, name: impl AsRef<Path>) -> PathBuf {
        self.folder.path().join(name)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.file("log")).unwrap_or_default()
    }
}

fn consumed(record: &BorrowedMessage<'_>) -> Consumed {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("records are text");
    let headers = record.headers().into_iter().flat_map(|headers| headers.iter());
    Consumed {
        partition: record.partition(),
        offset: record.offset(),
        key: record.key().map(text).unwrap_or_default(),
        value: record.payload().map(text),
        headers: headers
            .map(|it| (it.key.to_owned(), text(it.value.unwrap_or_default())))
            .collect(),
    }
}
