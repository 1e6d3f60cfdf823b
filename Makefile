# `make help` lists the targets.
export CARGO_TARGET_DIR ?= $(HOME)/.cache/tidegate/target

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help demo test contract engines verify fix bench bench-failover bench-redis package faults kills windows members reconcile restore rewind erasure fuzz fuzz-redis simulate cluster deps

# Only tests whose names contain this.
F ?=
# Only the contract suite of this connector.
C ?=
# Only these rows of `make bench`, and how often to run each.
ROWS ?=
ROUNDS ?= 7
# Commands per second of `make bench-redis`, and keys per type; empty for the defaults. RATE also sets
# the writes of `make reconcile`, `restore` and `rewind`, and KEYS the size of `make bench ROWS=VERIFY`.
RATE ?=
KEYS ?=
# The sinks of `make reconcile`: all 7, or 4 (files, a Delta table, a PostgreSQL table and a topic).
SINKS ?= 7
# The build of `make reconcile` and `rewind`; figures mean something only with `release`.
PROFILE ?= dev
# Random seed, duration and kinds (F5,F9) of `make faults`; empty for the defaults. With a commit in
# FROM, the nodes run that version, F26 upgrades them to this one and back, and half way they stay at
# this one and are encrypted.
SEED ?=
MINUTES ?=
FAULTS ?=
FROM ?=
# The number of faults of `make kills`.
KILLS ?= 200
# How long `make fuzz-redis` tests each kind of input.
FUZZ_SECONDS ?= 3600
# The number of simulated clusters of `make simulate`; with SEED, only that one, with a full log.
SEEDS ?= 10000
# The number of nodes of `make cluster`.
N ?= 3

help: ## Show the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

deps:
	@./deploy/install-deps.sh

demo: deps ## Install, build and run the demo
	cargo build --workspace --bins
	./deploy/demo.sh

test: deps ## Run the tests; F=feed for those whose names contain "feed"
	cargo build --workspace --bins
	cargo test --workspace -- $(F)

contract: deps ## Run the contract suites of all connectors; C=redis for one
	@names=$$(cargo test --workspace --lib -- --list | sed -n 's/: test$$//p' | grep -E '(sources|sinks)::$(if $(C),$(C)::,).*contract' || true); \
	[[ -n "$$names" ]] || { echo "no connector $(C) has a contract suite; C= is its folder's name" >&2; exit 1; }; \
	cargo test --workspace --lib -- --exact $$names

engines: ## Read Delta tables with DuckDB, ClickHouse and Spark too; installs 2 GB
	./deploy/install-deps.sh engines
	cargo build --workspace --bins
	ENGINES=python,polars,duckdb,clickhouse,spark cargo test --workspace --test end_to_end -- delta:: delta_tables

verify: ## Check format, lints, docs and house rules; changes nothing
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps
	cargo test --workspace --test tidy

fix: ## Fix format and simple lints
	cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

package: deps ## Build the Debian package and the tarball in dist/
	./deploy/package.sh

bench: deps ## Compare with the bare components, into deploy/bench/; ROWS=P3,P5 for some rows
	ROWS=$(ROWS) ROUNDS=$(ROUNDS) KEYS=$(KEYS) ./deploy/bench.sh ratios

bench-failover: ## Measure failover and moves; KILLS=50 FREEZES=10 MOVES=200, LOAD= changes per second
	./deploy/bench.sh failover

bench-redis: deps ## Export a Redis through failures; RATE=100000 writes per second, KEYS=10000 per type, SEED=1
	RATE=$(RATE) KEYS=$(KEYS) SEED=$(SEED) ./deploy/bench.sh redis

faults: deps ## Inject faults into a cluster; SEED=7 MINUTES=20 FAULTS=F5,F9. Needs root
	SEED=$(SEED) MINUTES=$(MINUTES) FAULTS=$(FAULTS) FROM=$(FROM) ./deploy/faults.sh

kills: deps ## Kill and freeze writers of the PostgreSQL and Kafka sinks; KILLS=200 SEED=7
	cargo build --workspace --bins
	KILLS=$(KILLS) SEED=$(SEED) cargo test --workspace --tests -- --nocapture ::tests::kills kafka::a_consumer

windows: deps ## Check every window of a bank in every sink, through failovers and moves; MINUTES=10
	cargo build --workspace --bins
	MINUTES=$(or $(MINUTES),10) cargo test --workspace --test end_to_end -- --nocapture windows::bank::every

members: deps ## Kill one of three members of a subscription every 20 s, and check every change; MINUTES=5
	cargo build --workspace --bins
	MINUTES=$(or $(MINUTES),5) cargo test --workspace --test end_to_end -- --nocapture subscriptions::members

reconcile: deps ## Damage every sink under load, then verify and repair it; ROWS=10000 RATE=1000 SINKS=7
	cargo build --profile $(PROFILE) --workspace --bins
	ROWS=$(ROWS) RATE=$(RATE) SINKS=$(SINKS) cargo test --profile $(PROFILE) --workspace --test end_to_end -- --nocapture verify::damage

restore: deps ## Lose all nodes' disks under load, restore a backup, and check every change; RATE=500
	cargo build --workspace --bins
	RATE=$(RATE) cargo test --workspace --test end_to_end -- --nocapture restore::all

rewind: deps ## Rewind a table by an hour through kills, then all other sinks; RATE=200
	cargo build --profile $(PROFILE) --workspace --bins
	RATE=$(RATE) cargo test --profile $(PROFILE) --workspace --test end_to_end -- --nocapture rewind::

erasure: deps ## Erase a person, then search every file of nodes and sinks
	cargo build --workspace --bins
	cargo test --workspace --test end_to_end -- --nocapture erasure::

fuzz: deps ## Search for input that breaks a parser; F=dump MINUTES=60, without F all
	./deploy/fuzz.sh "$(F)" $(MINUTES)

fuzz-redis: deps ## Compare random and damaged commands with Redis; FUZZ_SECONDS=3600 SEED=7
	FUZZ_SECONDS=$(FUZZ_SECONDS) SEED=$(SEED) cargo test --workspace --lib -- --nocapture redis::tests::fuzz

simulate: ## Simulate placement, leases and moves with SEEDS=10000 seeds; SEED=n logs one in full
	SEEDS=$(SEEDS) SEED=$(SEED) cargo test --workspace --lib -- --nocapture simulation::tests::no_promise

cluster: ## Run N=3 nodes on loopback in ./.cluster; stop them with deploy/cluster.sh down
	cargo build --workspace --bins
	./deploy/cluster.sh up $(N)
