//! The reads and writes of the simplified cluster.

use super::*;

impl Model {
    pub(super) fn start_op(&mut self, kind: OpKind) {
        // Usually pick the less up-to-date of two random nodes, since stale coordinators stress the protocol
        // most.
        let (a, b) = (self.random_host(), self.random_host());
        let level = |host_id: u64| {
            self.hosts[host_id as usize]
                .transition()
                .and_then(|transition| transition.level(PARTITION))
        };
        let (behind, ahead) = if level(a) <= level(b) { (a, b) } else { (b, a) };
        let coordinator = if self.random.below(4) == 0 { ahead } else { behind };
        let id = self.ops.len() as u32;
        let op = Op {
            kind,
            coordinator,
            awaits_ring: false,
            epoch: Epoch::settled(RingVersion(1)),
            attempt: 0,
            responses: BTreeMap::new(),
            required_writes: self.acked.clone(),
            done: false,
        };
        self.ops.insert(id, op);
        self.send_op(id);
    }

    /// The rings that a request uses at its node's epoch, or at a later epoch that a replica required.
    fn placement(&self, op: &Op) -> (Epoch, Vec<Arc<Ring>>) {
        let Some(transition) = self.hosts[op.coordinator as usize].transition() else {
            return (Epoch::settled(RingVersion(1)), vec![Arc::clone(&self.from)]);
        };
        let is_new_ring = op.epoch.ring == transition.to().version;
        let min_level = if is_new_ring { op.epoch.level } else { MoveLevel::Old };
        let placement = transition.placement(PARTITION, min_level);
        let rings = match op.kind {
            OpKind::Write => placement.rings().cloned().map(Arc::new).collect(),
            OpKind::Read => vec![Arc::new(placement.read_ring.clone())],
        };
        (placement.epoch, rings)
    }

    /// Sends the request to all of its replicas at its current epoch.
    pub(super) fn send_op(&mut self, id: u32) {
        let mut op = self.ops[&id].clone();
        let (epoch, rings) = self.placement(&op);
        // Wait for the newer ring, since the request would only be refused again.
        op.awaits_ring = epoch.ring < op.epoch.ring;
        if !op.awaits_ring {
            op.epoch = epoch;
        }
        op.attempt += 1;
        if op.kind == OpKind::Read {
            op.responses.clear();
        }
        let targets: BTreeSet<u64> =
            rings.iter().flat_map(|ring| ring.table[0].iter().map(|owner| owner.get())).collect();
        if !op.awaits_ring {
            for to in targets {
                let (epoch, attempt) = (op.epoch, op.attempt);
                self.messages.push(Message::Request { to, op: id, epoch, attempt });
            }
        }
        self.ops.insert(id, op);
        self.check_quorum(id);
    }

    pub(super) fn deliver(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let index = self.random.below(self.messages.len() as u32) as usize;
        let message = self.messages.swap_remove(index);
        if self.random.below(20) == 0 && !matches!(message, Message::Synced { .. }) {
            return;
        }
        match message {
            Message::Request { to, op, epoch, attempt } => self.on_request(to, op, epoch, attempt),
            Message::Synced { host_id, op, boot } if self.hosts[host_id as usize].boot == boot => {
                let host = self.host(host_id);
                if host.buffer.remove(&op) {
                    host.disk.store.insert(op);
                }
                let writes = BTreeSet::new();
                self.messages.push(Message::Response {
                    from: host_id,
                    op,
                    attempt: 0,
                    writes,
                    boot,
                });
            }
            Message::Refused { op, epoch } => self.on_refused(op, epoch),
            Message::Response { from, op: id, attempt, writes, boot } => {
                let alive = self.hosts[from as usize].boot == boot || !self.has_lost_store;
                let Some(op) = self.ops.get_mut(&id) else { return };
                if op.done || !alive || op.kind == OpKind::Read && op.attempt != attempt {
                    return;
                }
                op.responses.insert(from, writes);
                self.check_quorum(id);
            }
            Message::Synced { .. } => {}
        }
    }

    /// Handles a read or write request at a replica.
    fn on_request(&mut self, to: u64, id: u32, epoch: Epoch, attempt: u32) {
        let kind = self.ops[&id].kind;
        let bug = self.bug;
        let host = &mut self.hosts[to as usize];
        let me = node(to);
        if let Some(transition) = host.transition() {
            let refuses = match kind {
                OpKind::Write if bug == Bug::AcceptStaleWrites => false,
                OpKind::Write => transition.refuses_write(me, PARTITION, epoch),
                OpKind::Read => transition.refuses_read(me, PARTITION, epoch),
            };
            if refuses {
                let epoch = transition.epoch(PARTITION);
                return self.messages.push(Message::Refused { op: id, epoch });
            }
        }
        let boot = host.boot;
        if kind == OpKind::Write {
            host.buffer.insert(id);
            return self.messages.push(Message::Synced { host_id: to, op: id, boot });
        }
        // Reads only go to the new owners once all of them have confirmed, but this owner may have lost its
        // store since then.
        let is_new_owner_read = epoch.ring == RingVersion(2) && epoch.level >= MoveLevel::ReadNew;
        let is_readable = if is_new_owner_read { host.disk.confirmed } else { host.is_readable };
        if is_readable {
            let writes = host.all_writes();
            self.messages.push(Message::Response { from: to, op: id, attempt, writes, boot });
        }
    }

    fn on_refused(&mut self, id: u32, epoch: Epoch) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        if op.done || epoch <= op.epoch {
            return;
        }
        op.epoch = epoch;
        self.send_op(id);
    }

    /// Finishes the request if enough replicas have responded.
    fn check_quorum(&mut self, id: u32) {
        let op = self.ops[&id].clone();
        if op.done || op.awaits_ring {
            return;
        }
        let (_, rings) = self.placement(&op);
        let response_count = |ring: &Ring| {
            ring.table[0].iter().filter(|owner| op.responses.contains_key(&owner.get())).count()
        };
        let needed = |ring: &Ring| match op.kind {
            OpKind::Write => self.write_quorum(ring),
            OpKind::Read => self.read_quorum(ring),
        };
        if !rings.iter().all(|ring| response_count(ring) >= needed(ring)) {
            return;
        }
        if op.kind == OpKind::Write {
            self.acked.insert(id);
        } else {
            let writes: BTreeSet<u32> = op.responses.values().flatten().copied().collect();
            self.reads += 1;
            if !op.required_writes.is_subset(&writes) {
                self.stale_read.get_or_insert(id);
            }
        }
        if let Some(op) = self.ops.get_mut(&id) {
            op.done = true;
        }
    }
}
