//! What users install: the Debian package, the tarball, and what cargo builds from a repository.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use tidegate_tests::cluster::{binaries, cluster_lock, machine_lock};
use tidegate_tests::lake;
use tidegate_tests::machine::{Machine, stdout_of};

/// The main job: next to the node runs a document store, and a document of it must arrive at both
/// sinks of an export. `EXPORT` is the export's file.
const MAIN_JOB: &str = r#"
tidegate --version
systemd-run --quiet --unit=store --uid=nobody --property=StateDirectory=store \
    tidegated documents --data /var/lib/store
tidegate status --wait 60
timeout 30 bash -c 'until tidegate docs put items a1 "{\"total\": 12.50}"; do sleep 0.1; done'
tidegate apply -f "$EXPORT"
"#;
/// Where the example export writes, with the packaged service.
const EXPORTS: &str = "/var/lib/tidegate/exports";
/// Every file and folder, except what systems keep about themselves.
const FILES: &str = "find / -xdev \\( -path /var/cache -o -path /var/lib/dpkg -o -path /var/lib/apt \
                     -o -path /var/log -o -path /var/lib/systemd -o -path /tmp -o -path /run \\) \
                     -prune -o -print | sort";
/// Prints the process id of the service.
const PROCESS: &str = "systemctl show --value --property=MainPID tidegated";

/// The package is made from this build's programs and installed by apt in an empty Debian that
/// systemd runs, without a network. The service does the main job, confined as its unit says. It is
/// killed and comes back; the package is upgraded while it runs, and then removed.
#[tokio::test]
async fn the_debian_package_works_is_upgraded_while_running_and_leaves_only_data() {
    let _lock = cluster_lock().await;
    let machine = Machine::start().await.unwrap();
    let run = |script: &str| machine.run(script).unwrap();
    let packages = machine.path("/tmp");
    let first = package(&packages, "0.1.0", "deb");
    let next = package(&packages, "0.1.1", "deb");
    let before = run(FILES);

    run(&format!("apt-get install --yes {first}"));
    assert_eq!(run("systemd-analyze verify --man=no tidegated.service 2>&1"), "");
    run("zcat /usr/share/man/man1/tidegated-run.1.gz | grep -q advertise");
    run("source /usr/share/bash-completion/completions/tidegate && complete -p tidegate");
    assert_eq!(run("systemctl is-active tidegated || true").trim(), "inactive", "not asked to");
    run("systemctl --quiet enable --now tidegated");
    run(&format!("EXPORT=/usr/share/tidegate/orders.toml\n{MAIN_JOB}"));
    delivered(&machine, EXPORTS).await;
    let process = run(PROCESS);
    assert_eq!(run(&format!("stat --format=%U /proc/{process}")).trim(), "tidegate");

    // It may write elsewhere once a drop-in says so.
    run(&format!(
        "sed 's|{EXPORTS}|/srv/exports|; s|^name = \"orders\"|name = \"more\"|' \
         /usr/share/tidegate/orders.toml >/tmp/more.toml"
    ));
    let refused = machine.run("tidegate plan -f /tmp/more.toml").unwrap_err().to_string();
    assert!(refused.contains("put ReadWritePaths="), "{refused}");
    run("install -d -o tidegate -g tidegate /srv/exports
         install -d /etc/systemd/system/tidegated.service.d
         printf '[Service]\\nReadWritePaths=/srv/exports\\n' \
             >/etc/systemd/system/tidegated.service.d/exports.conf
         systemctl daemon-reload
         systemctl restart tidegated
         tidegate status --wait 60
         tidegate plan -f /tmp/more.toml");

    let process = run(PROCESS);
    run(&format!("kill -KILL {process}"));
    let other = format!("now=$({PROCESS}); [[ $now != 0 && $now != {} ]]", process.trim());
    machine.until(30, &other).await.unwrap();

    let process = run(PROCESS);
    let output = run(&format!("apt-get install --yes {next} 2>&1"));
    assert!(output.contains("tidegate node drain"), "how to restart nodes is missing: {output}");
    assert_eq!(run(PROCESS), process, "an upgrade restarts nothing");

    run("rm -r /etc/systemd/system/tidegated.service.d /srv/exports /var/lib/store
         apt-get purge --yes tidegate");
    let after = run(FILES);
    let before: BTreeSet<_> = before.lines().collect();
    let (data, left): (Vec<_>, Vec<_>) = after
        .lines()
        .filter(|path| !before.contains(path))
        .partition(|path| path.starts_with("/var/lib/tidegate"));
    assert!(data.contains(&"/var/lib/tidegate/node/identity.json"), "{data:?}");
    // The backups of /etc/passwd and similar files, which are made when a user is added.
    let copy = |path: &&str| path.starts_with("/etc/") && path.ends_with('-');
    assert!(left.iter().all(copy), "{left:?}");
}

/// The same without a package: first run by a user who may write only to a folder of their own,
/// then as a service.
#[tokio::test]
async fn the_tarball_works_in_an_empty_folder_and_as_a_service() {
    let _lock = cluster_lock().await;
    let machine = Machine::start().await.unwrap();
    let run = |script: &str| machine.run(script).unwrap();
    let tarball = package(&machine.path("/tmp"), "0.1.0", "tar.gz");
    run(&format!(
        "useradd --create-home somebody
         cat >/tmp/job <<'JOB'
set -euo pipefail
cd
tar -xzf {tarball}
PATH=$PWD/tidegate-0.1.0/bin:$PATH
tidegated dev &
tidegate status --wait 60
tidegate docs put items a1 '{{\"total\": 12.50}}'
sed \"s|{EXPORTS}|$PWD/exports|; s|:7390|:7400|\" tidegate-0.1.0/share/tidegate/orders.toml >orders.toml
tidegate apply -f orders.toml
wait
JOB
         systemd-run --quiet --unit=job --uid=somebody --setenv=HOME=/home/somebody bash /tmp/job"
    ));
    delivered(&machine, "/home/somebody/exports").await;
    run("systemctl stop job");

    run(&format!(
        "tar -xzf {tarball} -C /usr/local --strip-components=1
         install -D -m 644 /usr/local/share/tidegate/node.toml /etc/tidegate/node.toml
         systemd-sysusers /usr/local/lib/sysusers.d/tidegate.conf
         systemctl daemon-reload
         systemctl --quiet enable --now tidegated"
    ));
    run(&format!("EXPORT=/usr/local/share/tidegate/orders.toml\n{MAIN_JOB}"));
    delivered(&machine, EXPORTS).await;
    run(&format!(
        "systemctl --quiet disable --now tidegated
         tar -tzf {tarball} | sed -n 's|^[^/]*/\\(.*[^/]\\)$|/usr/local/\\1|p' | xargs rm"
    ));
    assert_eq!(run("find /usr/local -type f"), "");
}

/// From a clone of this repository, as committed. The CLI is installed completely. The node would
/// take twice as long as everything else here, so it is only checked that it compiles by itself,
/// without the features of libraries that other crates of the workspace enable. The check reuses the C
/// libraries of this build. Most of the CLI's have other features than here, so they are not optimised.
#[tokio::test]
async fn cargo_installs_the_programs_from_a_repository() {
    let _lock = machine_lock().await;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let mut clone = Command::new("git");
    clone.args(["clone", "--quiet"]).arg(root).arg(at("tidegate"));
    stdout_of(clone).unwrap();
    let version = commit_new_version(&at("tidegate"));
    // With the settings of this build: an installation from an address looks for none. Elsewhere than
    // here, where they would be found a second time, and all libraries built again for it.
    let cargo = |command: &str| {
        let mut cargo = Command::new("cargo");
        cargo.current_dir(&folder).args([command, "--locked"]);
        cargo.arg("--config").arg(root.join(".cargo/config.toml"));
        cargo.args(["--profile", "dev", "--target-dir"]).arg(at("target"));
        cargo.env("CARGO_BUILD_BUILD_DIR", binaries().parent().unwrap());
        // Cargo sets these for this test. The build script of ring takes them for changed settings,
        // and all that depends on it would be compiled again, now and in the next build.
        for name in ["NAME", "VERSION_MAJOR", "VERSION_MINOR", "VERSION_PATCH", "VERSION_PRE"] {
            cargo.env_remove(format!("CARGO_PKG_{name}"));
        }
        cargo.env_remove("CARGO_MANIFEST_DIR");
        cargo
    };
    let mut check = cargo("check");
    check.args(["--package", "tidegate-node", "--bins"]);
    check.arg("--manifest-path").arg(at("tidegate/Cargo.toml"));
    stdout_of(check).unwrap();
    let mut install = cargo("install");
    install.args(["--git", &format!("file://{}", at("tidegate").display()), "tidegate-cli"]);
    install.arg("--root").arg(at("installed"));
    for part in ["", "package.tidegate-proto.", "package.tidegate-cli."] {
        install.args(["--config", &format!("profile.dev.{part}opt-level=0")]);
    }
    stdout_of(install).unwrap();
    let mut installed = Command::new(at("installed/bin/tidegate"));
    installed.arg("--version");
    assert_eq!(stdout_of(installed).unwrap().trim(), format!("tidegate {version}"));
}

/// Cargo does not look for changes in what it has checked out itself, so it would reuse what an earlier
/// commit of the same version has left in the build folder.
fn commit_new_version(clone: &Path) -> String {
    let mut script = Command::new("sh");
    script.current_dir(clone).arg("-ec").arg(
        r#"commit=$(git rev-parse --short HEAD)
        sed -i "/^version = /s/\"$/+$commit\"/" Cargo.toml
        sed -i "/^name = \"tidegate-/{n;s/\"$/+$commit\"/}" Cargo.lock
        git -c user.name=test -c user.email=test@localhost commit --no-gpg-sign -qam version
        printf $commit"#,
    );
    format!("{}+{}", env!("CARGO_PKG_VERSION"), stdout_of(script).unwrap())
}

/// Waits until the document of [`MAIN_JOB`] is at both sinks, below `folder`.
async fn delivered(machine: &Machine, folder: &str) {
    let lines = format!("grep -r '\"a1\"' {folder}/lines | grep 12.5");
    let manifests = format!("find {folder}/lake -name '*.parquet' | grep .");
    for script in [lines, manifests] {
        if let Err(error) = machine.until(30, &script).await {
            let log = machine.run("journalctl --no-pager --lines=60").unwrap();
            panic!("{error}\n{log}");
        }
    }
    let rows = lake::latest(&machine.path(folder).join("lake"), "orders");
    assert_eq!(rows.len(), 1, "{rows:?}");
}

/// Makes the packages of this build's programs in `folder`, a machine's /tmp. Returns where that
/// machine finds the one whose name ends with `end`.
fn package(folder: &Path, version: &str, end: &str) -> String {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/package.sh"));
    command.env("PROGRAMS", binaries()).env("DIST", folder).env("VERSION", version);
    let made = stdout_of(command).unwrap();
    let file = made.lines().find(|line| line.ends_with(end)).map(PathBuf::from);
    format!("/tmp/{}", file.unwrap().file_name().unwrap().display())
}
