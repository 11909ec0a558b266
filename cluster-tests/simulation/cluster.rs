//! The simulated cluster: runs its nodes and clients, restarts nodes like a service manager, and checks the invariants
//! after each step.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::clients::Clients;
use crate::harness::random::rng::Rng;
use crate::invariants::{Invariant, Observer};
use crate::node::{Exit, Node, Server, Status};
use crate::plan::{NEW_RELEASE, OLD_RELEASE, Setup};
use crate::report::{count, fail};
use crate::trace;
use crate::world::disk::{self, DiskFaults};
use crate::world::files::DiskImage;
use crate::world::grpc;
use crate::world::network::{self, LinkQuality};
use crate::world::process::{MachineClock, Pause, STEP_INTERVAL};
use crate::world::timeline::{self, Millis, SECOND, now};

/// Time after which the service manager starts a node that has exited by itself.
const RESTART_DELAY: Millis = 500;

/// Start time of a node that stays down until it is started explicitly.
pub(crate) const NEVER: Millis = Millis::MAX;

type PlannedChange = Box<dyn FnOnce(&mut Cluster)>;

pub(crate) struct Cluster {
    pub(crate) setup: Setup,
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Clients,
    pub(crate) observer: Observer,
    /// Changes that are due later, such as the end of a fault.
    planned: BTreeMap<Millis, Vec<PlannedChange>>,
}

impl Cluster {
    /// Creates machines with empty disks. Their nodes start within the first second.
    pub(crate) fn new(setup: Setup, rng: &mut Rng) -> Self {
        network::create(
            setup.nodes,
            LinkQuality::reliable(setup.latency.clone()),
            rng.fork(),
        );
        let nodes = (0..setup.nodes).map(|index| {
            disk::create(index, setup.fsync.clone(), rng.fork());
            let mut node = Node::new(index, OLD_RELEASE);
            node.starts_at = rng.within(0..SECOND);
            node
        });
        Self {
            nodes: nodes.collect(),
            clients: Clients::new(&setup, rng.fork()),
            observer: Observer::new(setup.nodes),
            planned: BTreeMap::new(),
            setup,
        }
    }

    /// Lets `duration` pass.
    pub(crate) fn run_for(&mut self, duration: Millis) {
        let end = now() + duration;
        while now() < end {
            self.advance(end);
        }
    }

    /// Lets time pass until `condition` holds, but at most `limit`. Returns whether the condition holds.
    pub(crate) fn run_until(
        &mut self,
        limit: Millis,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> bool {
        let end = now() + limit;
        while !condition(self) {
            if now() >= end {
                return false;
            }
            self.advance(end);
        }
        true
    }

    /// Advances the time to the next event, but not beyond `end`, and runs the nodes that have work.
    fn advance(&mut self, end: Millis) {
        let next_planned = self.planned.keys().next().copied().unwrap_or(NEVER);
        timeline::advance(end.min(now() + STEP_INTERVAL / 2).min(next_planned));

        while let Some(due) = self
            .planned
            .first_entry()
            .filter(|first| *first.key() <= now())
        {
            for change in due.remove() {
                change(self);
            }
        }
        self.clients.send_due_requests(&self.nodes);

        for index in 0..self.nodes.len() {
            let node = &mut self.nodes[index];
            if node.process.is_none() && node.starts_at <= now() {
                trace::event(format_args!("node{index} starts"));
                grpc::set_silent(index, false);
                node.start_server(&self.setup);
            }
            let clock = node.clock;
            if node
                .process
                .as_mut()
                .is_some_and(|process| process.step(clock))
            {
                self.after_step(index);
            }
        }
    }

    fn after_step(&mut self, index: usize) {
        if disk::with(index, |disk| disk.after_power_cut.is_some()) {
            count("power cuts in the middle of a step");
            return self.cut_power(index, RESTART_DELAY);
        }
        match self.nodes[index].status() {
            Status::Starting => {}
            Status::Serving(server) => {
                self.nodes[index].id = Some(server.storage.node_id());
                self.observer.check_step(&self.nodes[index], &server);
                if !self.nodes[index].has_had_contact && server.raft.local().contact_age().is_some()
                {
                    // The node now serves keys from its own state, which a power cut may have set back.
                    self.nodes[index].has_had_contact = true;
                    self.clients.probe(&self.nodes[index]);
                }
            }
            Status::Exited(exit) => self.after_exit(index, &exit),
        }
    }

    fn after_exit(&mut self, index: usize, exit: &Exit) {
        trace::event(format_args!("node{index} exits: {exit:?}"));
        let has_failed_disk = disk::with(index, |disk| disk.has_failed);
        let node = &mut self.nodes[index];
        match exit {
            Exit::Stopped => {}
            Exit::Failed | Exit::RefusedToStart(_) if has_failed_disk => {}
            // The node was downgraded too late. Its message tells the operator to upgrade it again.
            Exit::RefusedToStart(reason)
                if node.release == OLD_RELEASE && reason.contains("start such a version") =>
            {
                (node.release, node.installed_at) = (NEW_RELEASE, now());
            }
            exit => fail(
                Invariant::NodesKeepRunning,
                format_args!("node{index} has exited: {exit:?}"),
            ),
        }
        self.kill(index, RESTART_DELAY);
    }

    /// Plans `change` for the time after `delay`.
    pub(crate) fn later(&mut self, delay: Millis, change: impl FnOnce(&mut Self) + 'static) {
        self.planned
            .entry(now() + delay)
            .or_default()
            .push(Box::new(change));
    }

    /// Kills the process of a node, which then stays down for at least `downtime`.
    pub(crate) fn kill(&mut self, index: usize, downtime: Millis) {
        let node = &mut self.nodes[index];
        node.starts_at = node.starts_at.max(now().saturating_add(downtime));
        if node.process.is_some() {
            node.end_process();
            grpc::close_port(index);
            disk::with(index, |disk| disk.has_failed = false);
        }
    }

    /// Switches a machine off for at least `downtime`. Its disk keeps what is durable, and a random part of the rest.
    pub(crate) fn cut_power(&mut self, index: usize, downtime: Millis) {
        let image = disk::with(index, |disk| {
            disk.after_power_cut
                .take()
                .unwrap_or_else(|| disk.surviving_content())
        });
        grpc::set_silent(index, true);
        self.kill(index, downtime);
        disk::replace_content(index, &image);
    }

    /// Shuts a node down, and keeps it down for at least `downtime` from now.
    pub(crate) fn stop(&mut self, index: usize, downtime: Millis) {
        let node = &mut self.nodes[index];
        node.starts_at = node.starts_at.max(now().saturating_add(downtime));
        node.request_stop();
    }

    /// Kills a node and gives it a disk with the content `image`. The node starts again after `downtime`.
    pub(crate) fn replace_disk(&mut self, index: usize, image: &DiskImage, downtime: Millis) {
        self.kill(index, 0);
        disk::replace_content(index, image);
        let node = &mut self.nodes[index];
        (node.id, node.starts_at) = (None, now().saturating_add(downtime));
        node.disks_replaced += 1;
    }

    pub(crate) fn pause(&mut self, index: usize, pause: Pause) {
        if let Some(process) = &mut self.nodes[index].process {
            process.pause(pause);
            grpc::set_silent(index, true);
        }
    }

    pub(crate) fn resume(&mut self, index: usize) {
        if let Some(process) = self.nodes[index]
            .process
            .as_mut()
            .filter(|process| process.is_paused())
        {
            trace::event(format_args!("node{index} resumes"));
            process.resume();
            grpc::set_silent(index, false);
            // Read both before and after the node has handled the messages that have waited.
            for delay in [0, 2, 5] {
                self.later(delay, move |cluster| {
                    cluster.clients.probe(&cluster.nodes[index]);
                });
            }
        }
    }

    /// Ends all faults, and starts the nodes that are down.
    pub(crate) fn end_faults(&mut self) {
        while let Some((_, changes)) = self.planned.pop_first() {
            for change in changes {
                change(self);
            }
        }
        trace::event(format_args!("all faults end"));
        network::partition(|_, _| false);
        network::set_quality(
            &LinkQuality::reliable(self.setup.latency.clone()),
            |_, _| true,
        );
        for index in 0..self.nodes.len() {
            self.resume(index);
            disk::with(index, |disk| disk.faults = DiskFaults::default());
            let node = &mut self.nodes[index];
            (node.starts_at, node.clock.rate) = (now(), MachineClock::EXACT.rate);
        }
    }

    /// Starts `request` on a node, without waiting for its result. Does nothing if the node is not serving.
    pub(crate) fn request(&self, index: usize, request: impl AsyncFnOnce(Rc<Server>) + 'static) {
        if let Some(server) = self.nodes[index].server() {
            self.nodes[index].spawn(async move { request(server).await });
        }
    }

    /// Runs `request` on a node, and lets time pass until it has a result. Returns `None` if the node is not serving,
    /// exits, or doesn't respond within `limit`.
    pub(crate) fn call<T: 'static>(
        &mut self,
        index: usize,
        limit: Millis,
        request: impl AsyncFnOnce(Rc<Server>) -> T + 'static,
    ) -> Option<T> {
        let result = Rc::new(Cell::new(None));
        let slot = Rc::clone(&result);
        self.request(index, async move |server| {
            slot.set(Some(request(server).await));
        });
        self.run_until(limit, |_| Rc::strong_count(&result) == 1);
        result.take()
    }

    /// Returns the running node that is leader in the latest term, if there is one.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.nodes
            .iter()
            .filter_map(|node| Some((node.server()?.raft.local().view(), node.index)))
            .filter(|(view, _)| view.is_leader())
            .max_by_key(|(view, _)| view.term)
            .map(|(_, index)| index)
    }

    /// Returns the nodes that are members according to the latest membership that any node has applied.
    pub(crate) fn members(&self) -> Vec<usize> {
        let is_member = |node: &&Node| {
            node.id
                .is_some_and(|id| self.observer.membership().get_node(&id).is_some())
        };
        self.nodes
            .iter()
            .filter(is_member)
            .map(|node| node.index)
            .collect()
    }
}
