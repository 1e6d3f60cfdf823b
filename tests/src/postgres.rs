//! A PostgreSQL server, installed from Debian, for tests. Each test starts its own.

use std::error::Error;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::ports::free_port;

/// Where Debian installs its versions.
const VERSIONS: &str = "/usr/lib/postgresql";
/// How often a starting server is checked, 50 ms apart.
const TRIES: usize = 600;

/// PgBouncer in front of a server. Dropping it kills it.
#[derive(Debug)]
pub struct Pool {
    port: u16,
    programs: PathBuf,
    _folder: tempfile::TempDir,
    process: Child,
}

impl Pool {
    /// See [`Postgres::url`].
    #[must_use]
    pub fn url(&self) -> String {
        url(self.port)
    }

    /// See [`Postgres::query`].
    ///
    /// # Panics
    ///
    /// If the statement fails.
    #[must_use]
    pub fn query(&self, sql: &str) -> String {
        let answer = run_psql(&self.programs, &self.url(), sql);
        answer.unwrap_or_else(|error| panic!("{sql}: {error}"))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// A server with one role, `postgres`, that needs no password. Dropping it stops it.
#[derive(Debug)]
pub struct Postgres {
    port: u16,
    programs: PathBuf,
    owner: Option<User>,
    folder: tempfile::TempDir,
    server: Child,
    /// Those it was started with, beside those that every server has.
    settings: Vec<String>,
}

impl Postgres {
    /// Has all its files and its log.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Starts a server that does not sync: its data survives a crash of the process, but not of the
    /// machine. `settings` are further ones, as `name=value`.
    ///
    /// # Panics
    ///
    /// If PostgreSQL is missing or does not start within half a minute.
    pub async fn start(settings: &[&str]) -> Self {
        Self::start_prepared(settings, |_| ()).await
    }

    /// Starts a server that accepts TLS. Its certificate is for 127.0.0.1 and signed by
    /// [`Postgres::authority`].
    ///
    /// # Panics
    ///
    /// As for [`Postgres::start`], or if `openssl` is missing.
    pub async fn start_tls() -> Self {
        let settings = ["ssl=on", "ssl_cert_file=../server.crt", "ssl_key_file=../server.key"];
        Self::start_prepared(&settings, certify).await
    }

    /// The PEM file of the authority that signed the certificate of [`Postgres::start_tls`].
    #[must_use]
    pub fn authority(&self) -> PathBuf {
        self.folder.path().join("ca.crt")
    }

    async fn start_prepared(settings: &[&str], prepare: impl FnOnce(&Path)) -> Self {
        let (programs, owner) = (programs(), owner());
        let folder = tempfile::tempdir().expect("the folder for temporary files can be written");
        if let Some(user) = owner {
            chown(folder.path(), Some(user.id), Some(user.group))
                .expect("root may give folders away");
        }
        prepare(folder.path());
        let data = folder.path().join("data");
        let made = run_as(owner, &programs.join("initdb"))
            .args(["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8"])
            .args(["--locale=C.UTF-8", "-D"])
            .arg(&data)
            .stdout(Stdio::null())
            .status();
        assert!(made.is_ok_and(|status| status.success()), "initdb works");
        let port = free_port();
        let server = launch(owner, &programs, folder.path(), port, settings);
        let settings = settings.iter().map(|&it| it.to_owned()).collect();
        let started = Self { port, programs, owner, folder, server, settings };
        started.until_ready().await;
        started
    }

    /// Stops the server as a crash would, and starts it again on the same data.
    ///
    /// # Panics
    ///
    /// See [`Postgres::start`].
    pub async fn restart(&mut self) {
        self.stop();
        self.resume().await;
    }

    /// Starts the server again after [`Postgres::stop`].
    ///
    /// # Panics
    ///
    /// See [`Postgres::start`].
    pub async fn resume(&mut self) {
        let settings: Vec<_> = self.settings.iter().map(String::as_str).collect();
        self.server = launch(self.owner, &self.programs, self.folder.path(), self.port, &settings);
        self.until_ready().await;
    }

    /// Sends a signal to the server and all its processes: STOP freezes them, CONT thaws them.
    pub fn signal(&self, name: &str) {
        let server = self.server.id().to_string();
        let signal = format!("-{name}");
        drop(Command::new("kill").args([&signal, &server]).status());
        // A frozen server starts no more.
        drop(Command::new("pkill").args([&signal, "-P", &server]).status());
    }

    /// The port it listens on, on loopback.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The `url` of a `[[sink]]` table, which also needs `tls = false`.
    #[must_use]
    pub fn url(&self) -> String {
        url(self.port)
    }

    /// Starts PgBouncer in front of it. `mode` is `session` or `transaction`; `settings` are
    /// further lines of its file.
    ///
    /// # Panics
    ///
    /// If PgBouncer is missing or does not start within half a minute.
    pub async fn pool(&self, mode: &str, settings: &str) -> Pool {
        let folder = tempfile::tempdir().expect("the folder for temporary files can be written");
        if let Some(user) = self.owner {
            chown(folder.path(), Some(user.id), Some(user.group))
                .expect("root may give folders away");
        }
        let (port, file) = (free_port(), folder.path().join("pool.ini"));
        let text = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=postgres\n[pgbouncer]\n\
             listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_type = any\npool_mode = {mode}\n{settings}\n",
            self.port
        );
        std::fs::write(&file, text).expect("the settings can be written");
        let mut command = run_as(self.owner, Path::new("pgbouncer"));
        command.arg(&file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().expect("PgBouncer is installed; run deploy/install-deps.sh");
        let programs = self.programs.clone();
        let pool = Pool { port, programs, _folder: folder, process };
        for _ in 0..TRIES {
            if run_psql(&pool.programs, &pool.url(), "SELECT 1").is_ok() {
                return pool;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("PgBouncer did not answer at port {port} within half a minute");
    }

    /// What `psql` prints for a statement: a line for each row, with `|` between columns.
    ///
    /// # Panics
    ///
    /// If the statement fails.
    pub fn query(&self, sql: &str) -> String {
        self.try_query(sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Like [`Postgres::query`], but returns the error.
    ///
    /// # Errors
    ///
    /// What `psql` reports.
    pub fn try_query(&self, sql: &str) -> Result<String, Box<dyn Error + Send + Sync>> {
        run_psql(&self.programs, &self.url(), sql)
    }

    async fn until_ready(&self) {
        let port = self.port.to_string();
        for _ in 0..TRIES {
            let ready = Command::new(self.programs.join("pg_isready"))
                .args(["-q", "-h", "127.0.0.1", "-p", &port])
                .status();
            if ready.is_ok_and(|status| status.success()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("PostgreSQL did not open port {port} within half a minute");
    }

    /// Stops the server as a crash would.
    pub fn stop(&mut self) {
        let stopped = run_as(self.owner, &self.programs.join("pg_ctl"))
            .args(["stop", "-s", "-m", "immediate", "-D"])
            .arg(self.folder.path().join("data"))
            .status();
        if !stopped.is_ok_and(|status| status.success()) {
            // Its child processes notice and exit too.
            drop(self.server.kill());
        }
        drop(self.server.wait());
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.stop();
    }
}

fn url(port: u16) -> String {
    format!("postgres://postgres@127.0.0.1:{port}/postgres")
}

fn run_psql(programs: &Path, url: &str, sql: &str) -> Result<String, Box<dyn Error + Send + Sync>> {
    let output = Command::new(programs.join("psql"))
        .args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", url, "-c", sql])
        .output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Creates an authority, and a certificate that it signs.
fn certify(folder: &Path) {
    std::fs::write(folder.join("names"), "subjectAltName=IP:127.0.0.1")
        .expect("the names can be written");
    let new = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";
    for arguments in [
        format!("req -x509 {new} -days 2 -subj /CN=ca -keyout ca.key -out ca.crt"),
        format!("req {new} -subj /CN=server -keyout server.key -out server.csr"),
        "x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 2 \
         -extfile names -out server.crt"
            .to_owned(),
    ] {
        let mut openssl = Command::new("openssl");
        openssl.args(arguments.split_whitespace()).current_dir(folder).stderr(Stdio::null());
        let made = openssl.stdout(Stdio::null()).status();
        assert!(made.is_ok_and(|status| status.success()), "openssl {arguments}");
    }
    let owner = std::fs::metadata(folder).expect("the folder exists");
    let (user, group) = (owner.uid(), owner.gid());
    chown(folder.join("server.key"), Some(user), Some(group))
        .expect("the key can be given to the folder's owner");
}

fn launch(
    owner: Option<User>,
    programs: &Path,
    folder: &Path,
    port: u16,
    settings: &[&str],
) -> Child {
    let mut command = run_as(owner, &programs.join("postgres"));
    command.arg("-D").arg(folder.join("data")).args(["-p", &port.to_string()]);
    let quiet = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=off"];
    for setting in quiet.iter().chain(settings) {
        command.args(["-c", setting]);
    }
    let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().expect("postgres can be started")
}

/// The folder of the newest version's programs.
fn programs() -> PathBuf {
    let versions = std::fs::read_dir(VERSIONS).into_iter().flatten().flatten();
    let number = |path: &PathBuf| path.file_name()?.to_str()?.parse::<u32>().ok();
    let newest = versions.map(|entry| entry.path()).max_by_key(number);
    let newest = newest.expect("PostgreSQL is installed; run deploy/install-deps.sh");
    newest.join("bin")
}

/// A user of the system and its group, by their numbers.
#[derive(Clone, Copy, Debug)]
struct User {
    id: u32,
    group: u32,
}

/// The user that the server runs as: it refuses root, so Debian's own then.
fn owner() -> Option<User> {
    let me = std::fs::metadata("/proc/self").map(|own| own.uid());
    if me.is_ok_and(|uid| uid != 0) {
        return None;
    }
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = users.lines().find(|line| line.starts_with("postgres:"));
    let mut numbers = line.into_iter().flat_map(|line| line.split(':')).skip(2);
    let mut number = || numbers.next().and_then(|text| text.parse().ok());
    let (user, group) = (number(), number());
    let (id, group) = (user.expect("there is a user postgres"), group.expect("and its group"));
    Some(User { id, group })
}

fn run_as(owner: Option<User>, program: &Path) -> Command {
    let mut command = Command::new(program);
    if let Some(user) = owner {
        command.uid(user.id).gid(user.group);
    }
    // That user may not be allowed to enter the folder that the test runs in.
    command.current_dir("/");
    command
}
