//! Lets a drill run the tools, over connections that don't break.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use stator_tool::backup::Archive;
use stator_tool::cluster::Remote;

use super::Tools;
use super::connection::{Connection, Doubts, Process};
use super::storage::Folder;
use crate::members::http_address;
use crate::rng::Chance;
use crate::world::World;

pub(in crate::world) use super::episodes::Silent;
pub(in crate::world) use super::storage::{ImportJournal, Remains};
pub(in crate::world) use super::transfers::import;

impl World {
    fn reliable_process(&mut self) -> Arc<Process> {
        let tools = self.tools.get_or_insert_with(|| Tools::new(self.rng.child("tools")));
        let mut process = Process::new(tools.executor.terminal(), 0, Doubts::default(), u64::MAX);
        process.break_chance = Chance::percent(0);
        Arc::new(process)
    }

    pub(in crate::world) fn remote(&mut self, node: usize) -> Remote {
        let endpoint = http_address(node).parse().expect("a name and a port are an endpoint");
        Remote::new(Connection {
            process: self.reliable_process(),
            endpoint,
            confirms_reads: false,
            yields_since: None,
        })
    }

    pub(in crate::world) fn empty_archive(&mut self) -> Arc<dyn Archive> {
        Arc::new(Folder { process: self.reliable_process(), files: Arc::default() })
    }

    /// Returns the place for the command's output.
    pub(in crate::world) fn start_command<T: 'static>(
        &mut self,
        command: impl Future<Output = T> + 'static,
    ) -> Rc<RefCell<Option<T>>> {
        let output = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&output);
        self.tools().executor.spawn(async move { drop(slot.replace(Some(command.await))) });
        self.poll_tools();
        output
    }
}
