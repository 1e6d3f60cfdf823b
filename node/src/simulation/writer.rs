//! Delivers a shard to one sink, like `delivery/writer.rs`, which decides where it starts and what
//! it skips.

use std::collections::VecDeque;

use tidegate_connectors::delivery::order::Order;
use tidegate_connectors::delivery::{Added, Window};
use tidegate_connectors::error::ErrorKind;
use tidegate_proto::Sequence;
use tidegate_proto::v1::{Progress, Shard};
use tidegate_raft_store::absorb;

use super::event::{Event, MS, Machine, Micros, StreamMessage, Target, Timer};
use super::sink::{Attempt, Opened, Opening, SinkId};
use super::spool::Batch;
use super::streams::Client;
use super::tasks::Work;
use super::world::World;
use crate::delivery::start::{Aim, start};
use crate::log::checkpoint::pending::Report;
use crate::log::exchange::nearest::copies_in_sync;
use crate::roles::role::{Assignment, Role, under};

/// How long a writer waits before it looks for a copy again.
const OWNER_WAIT: Micros = 50 * MS;
/// How long changes may wait for a commit.
const FLUSH_AFTER: Micros = 60 * MS;
/// The most batches in one commit.
const UNIT_BATCHES_MAX: usize = 12;

/// A writer's task.
#[derive(Debug)]
pub(super) struct Writing {
    sink: SinkId,
    assignment: Assignment,
    stage: Stage,
    /// As it was when the writer began.
    shard: Shard,
    progress: Progress,
    /// Up to where changes were added to a unit.
    order: Order,
    /// The last sequence committed.
    committed: Sequence,
    /// The sink's number as this writer knows it.
    number: u64,
    window: Window,
    inbox: VecDeque<Batch>,
    unit: Vec<Batch>,
    committing: bool,
    flush_due: bool,
}

#[derive(Debug)]
enum Stage {
    Begin,
    Opening,
    /// Asks a copy for what follows a sequence, or waits for the answer.
    Fetching(Aim, Option<Sequence>),
    Delivering,
}

impl Writing {
    pub(super) fn new(sink: SinkId, assignment: Assignment) -> Self {
        Self {
            sink,
            assignment,
            stage: Stage::Begin,
            shard: Shard::default(),
            progress: Progress::default(),
            order: order_behind(Sequence(0)),
            committed: Sequence(0),
            number: 0,
            window: Window::default(),
            inbox: VecDeque::new(),
            unit: Vec::new(),
            committing: false,
            flush_due: false,
        }
    }

    /// Adds batches to the unit until it is full.
    fn fill_unit(&mut self) -> Result<(), ErrorKind> {
        while self.unit.len() < UNIT_BATCHES_MAX {
            let Some(batch) = self.inbox.pop_front() else { break };
            let admitted = self.order.admit(batch.first, batch.last(), batch.rewound.is_some());
            let known = admitted.map_err(|error| error.kind())?.known;
            absorb(&mut self.progress, &batch.progress);
            let records = batch.last().0.saturating_sub(known.0.max(batch.first.0 - 1));
            let progress = batch.progress.clone();
            self.window.push(self.order.last(), Added { progress, records, ..Added::default() });
            self.unit.push(batch);
        }
        Ok(())
    }
}

/// For a sink that has everything up to `after`, or never gets it.
fn order_behind(after: Sequence) -> Order {
    Order::starting_after(after, after, true)
}

/// An error ends the writer's task.
type Next = Result<(), Option<ErrorKind>>;

impl World {
    pub(super) fn run_writer(&mut self, machine: Machine, role: &Role, task: u64) {
        self.with_writer(machine, role, |world, it| {
            let draining = world.draining(machine, role);
            match &it.stage {
                Stage::Begin => world.open_sink(machine, it, task),
                Stage::Opening => Ok(()),
                Stage::Fetching(..) if draining => Err(None),
                Stage::Fetching(_, None) => world.fetch(machine, role, it, task),
                Stage::Fetching(_, Some(_)) => Ok(()),
                Stage::Delivering => {
                    it.flush_due = true;
                    world.deliver(machine, role, it)
                }
            }
        });
    }

    /// Runs `step` on a writer, and ends its task if that fails.
    fn with_writer(
        &mut self,
        machine: Machine,
        role: &Role,
        step: impl FnOnce(&mut Self, &mut Writing) -> Next,
    ) {
        let Some(actor) = self.nodes[machine].memory.actors.get(role) else { return };
        let task = actor.task;
        let mut it = match self.take_work(machine, role, task) {
            Some(Work::Writer(it)) => it,
            Some(other) => return self.put_work(machine, role, task, other),
            None => return,
        };
        let next = step(self, &mut it);
        self.put_work(machine, role, task, Work::Writer(it));
        match next {
            Ok(()) => {}
            Err(None) => self.task_ended(machine, role, Ok(())),
            Err(Some(kind)) => self.task_ended(machine, role, Err(kind)),
        }
    }

    fn open_sink(&mut self, machine: Machine, it: &mut Writing, task: u64) -> Next {
        let state = &self.nodes[machine].disk.state;
        let shard = under(state, it.sink.0, it.assignment.epoch);
        it.shard = shard.map_err(|error| Some(error.kind()))?;
        it.stage = Stage::Opening;
        let from = self.nodes[machine].process(machine);
        let opening = Opening { sink: it.sink.clone(), epoch: it.assignment.epoch.0, from, task };
        let delay = self.sink_delay();
        self.push(delay, Event::SinkOpen(opening));
        Ok(())
    }

    pub(super) fn on_sink_opened(&mut self, machine: Machine, task: u64, opened: &Opened) {
        let Some(role) = self.role_of(machine, task) else { return };
        self.with_writer(machine, &role, |world, it| {
            it.number = opened.number.map_err(Some)?;
            let name = &it.sink.1;
            let recorded = it.shard.delivered.get(name).cloned().unwrap_or_default();
            let start = start(&it.shard, &recorded, opened.committed.as_ref());
            let (id, epoch) = (it.sink.0, it.assignment.epoch);
            let report = Report { epoch, sequence: start.sequence, added: start.report };
            world.delivered(machine, id, name, report);
            it.progress = start.progress;
            let mut aim = Aim::new(epoch, start.sequence);
            it.committed = aim.begin(world.nodes[machine].disk.state.gaps_of(id));
            it.order = order_behind(it.committed);
            it.stage = Stage::Fetching(aim, None);
            if world.draining(machine, &role) {
                return Err(None);
            }
            world.fetch(machine, &role, it, task)
        });
    }

    fn role_of(&self, machine: Machine, task: u64) -> Option<Role> {
        let mut actors = self.nodes[machine].memory.actors.iter();
        actors.find(|(_, actor)| actor.task == task).map(|(role, _)| role.clone())
    }

    /// Asks the nearest copy for what follows.
    fn fetch(&mut self, machine: Machine, role: &Role, it: &mut Writing, task: u64) -> Next {
        let Stage::Fetching(aim, asked) = &mut it.stage else { return Ok(()) };
        if it.assignment.tells {
            return Ok(());
        }
        let node = &self.nodes[machine];
        let from = aim.from(node.disk.state.gaps_of(it.sink.0));
        *asked = Some(from);
        let found = copies_in_sync(&node.disk.state, it.sink.0, node.id).into_iter().next();
        let server = found.and_then(|it| Some((it.epoch, self.machine_of(it.node.0)?)));
        match server {
            None => self.fetch_failed(machine, role, it, ErrorKind::Unavailable),
            Some((epoch, server)) => {
                let target = Target { shard: it.sink.0, epoch };
                let client = Client { machine, role: role.clone(), task };
                self.connect(client, server, target, StreamMessage::OpenFetch(from));
                Ok(())
            }
        }
    }

    fn fetch_failed(
        &mut self,
        machine: Machine,
        role: &Role,
        it: &mut Writing,
        kind: ErrorKind,
    ) -> Next {
        let Stage::Fetching(aim, asked) = &mut it.stage else { return Ok(()) };
        let from = asked.take().unwrap_or_default();
        let state = &self.nodes[machine].disk.state;
        let gaps: Vec<_> = state.gaps_of(it.sink.0).cloned().collect();
        if !aim.missed(kind, from, gaps.iter()) {
            return Err(Some(kind));
        }
        under(state, it.sink.0, it.assignment.epoch).map_err(|error| Some(error.kind()))?;
        let Some(actor) = self.nodes[machine].memory.actors.get(role) else { return Ok(()) };
        let task = actor.task;
        self.timer(machine, OWNER_WAIT, Timer::Task(role.clone(), task));
        Ok(())
    }

    pub(super) fn writer_receives(
        &mut self,
        machine: Machine,
        role: &Role,
        connection: u64,
        message: StreamMessage,
    ) {
        self.with_writer(machine, role, |world, it| match message {
            StreamMessage::Start(_) => {
                it.stage = Stage::Delivering;
                if world.draining(machine, role) { Err(None) } else { Ok(()) }
            }
            StreamMessage::Batches(batches, _) => {
                if let Some(last) = batches.last() {
                    world.send_on_stream(
                        connection,
                        true,
                        StreamMessage::Acknowledged(last.last()),
                    );
                }
                it.inbox.extend(batches);
                world.deliver(machine, role, it)
            }
            StreamMessage::Closed(kind) if matches!(it.stage, Stage::Delivering) => Err(Some(kind)),
            StreamMessage::Closed(kind) => world.fetch_failed(machine, role, it, kind),
            StreamMessage::OpenCopy(..)
            | StreamMessage::OpenFetch(_)
            | StreamMessage::Acknowledged(_) => Ok(()),
        });
    }

    fn deliver(&mut self, machine: Machine, role: &Role, it: &mut Writing) -> Next {
        if it.committing {
            return Ok(());
        }
        let draining = self.draining(machine, role);
        let waited = it.unit.is_empty();
        if !draining {
            it.fill_unit().map_err(Some)?;
        }
        let Some(actor) = self.nodes[machine].memory.actors.get(role) else { return Ok(()) };
        let task = actor.task;
        if it.unit.is_empty() {
            return if draining { Err(None) } else { Ok(()) };
        }
        if !(it.flush_due || draining || it.unit.len() >= UNIT_BATCHES_MAX) {
            if waited {
                self.timer(machine, FLUSH_AFTER, Timer::Task(role.clone(), task));
            }
            return Ok(());
        }
        (it.committing, it.flush_due) = (true, false);
        let attempt = Attempt {
            sink: it.sink.clone(),
            epoch: it.assignment.epoch.0,
            number: it.number,
            batches: std::mem::take(&mut it.unit),
            after: it.committed,
            progress: it.progress.clone(),
            from: self.nodes[machine].process(machine),
            task,
        };
        let delay = self.sink_delay();
        self.push(delay, Event::SinkCommit(attempt));
        Ok(())
    }

    pub(super) fn on_sink_committed(
        &mut self,
        machine: Machine,
        task: u64,
        committed: Result<u64, ErrorKind>,
    ) {
        let Some(role) = self.role_of(machine, task) else { return };
        self.with_writer(machine, &role, |world, it| {
            it.number = committed.map_err(Some)?;
            it.committing = false;
            it.committed = it.order.last();
            if let Some((sequence, added)) = it.window.durable(it.committed) {
                let (id, name) = &it.sink;
                let report = Report { epoch: it.assignment.epoch, sequence, added };
                world.delivered(machine, *id, name, report);
            }
            world.deliver(machine, &role, it)
        });
    }
}
