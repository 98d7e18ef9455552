use bytes::Bytes;

use super::*;
use crate::identity::ActorId;
use crate::object::context::MemberSources;
use crate::types::{Coverage, Document, Removal, RemovalPlan, Update, member_value};

const NOW: WallTime = WallTime::from_millis(1_000_000);
const NAMES: [&str; 2] = ["a", "b"];

/// A map's head, and the rows of its fields.
#[derive(Clone, Default)]
struct Rows([ObjectState; 3]);

fn field_key(name: &str) -> ObjectKey {
    let head = ObjectKey::from_names("bucket", "map").expect("the names are short");
    head.member_key(Container::Map, name.as_bytes())
}

fn set_all(text: &'static str) -> Command {
    let change = |edits| Change { seen: Some(Seen::default()), edits, ..Change::default() };
    let field = |name| {
        let mut change = change(Vec::new());
        change.push(None, &Update::Set(Document::Register(text.into())));
        (field_key(name), change)
    };
    let head = change(vec![Edit::Write(None, Cell::Head(Container::Map))]);
    let head = Some(Change { keeps_rank: true, ..head });
    Command { head, members: NAMES.map(field).into(), ..Command::default() }
}

impl Rows {
    /// Applies a command with the same stamp as all others, and with its own actor in each row.
    fn mint(&mut self, command: Command, actors: [u64; 3]) {
        self.mint_yielding(command, actors, None);
    }

    fn mint_yielding(&mut self, mut command: Command, actors: [u64; 3], since: Option<Stamp>) {
        assert_eq!(Command::decode(command.encode()).as_ref(), Ok(&command));
        let mut counter = 0;
        let next_dot = &mut |row: usize| {
            counter += 1;
            Dot { actor: ActorId::new(actors[row]), counter }
        };
        let stamp = Stamp::mint(NOW, self.0.iter().map(ObjectState::newest_stamp)).next();
        let mut minter = CommandMinter {
            yields_since: since,
            fallback_time: None,
            next_dot,
            rule: ConflictRule::Siblings,
            stamp,
            wall: NOW,
        };
        command.apply(&mut self.0, &mut minter).expect("the command fits the type");
        for row in &self.0 {
            assert_eq!(ObjectState::decode(&row.encode()).as_ref(), Ok(row));
        }
    }

    fn delete(&self) -> Command {
        let keys = NAMES.map(field_key);
        let head = Seen { state: self.0[0].clone(), ..Seen::default() };
        let coverage = Coverage { sources: &MemberSources::default(), is_complete: true };
        let plan = Removal::plan(head, keys.iter().zip(&self.0[1..]), coverage, None, NOW);
        let RemovalPlan::Exact(removal) = plan else { panic!("the map is small") };
        removal.into_command()
    }

    fn merge(self, other: &Self) -> Self {
        let mut theirs = other.0.iter().cloned();
        Self(self.0.map(|row| row.merge(theirs.next().expect("both have three rows"))))
    }

    fn fields(&self) -> Vec<Bytes> {
        let floor = Head::floor_of(&self.0[0]);
        let values = self.0[1..].iter().filter_map(|row| member_value(row, floor));
        values.map(|value| value.score_text()).collect()
    }
}

/// Pinned rows and hints have actors of their own, so the dots alone would give each command one field.
#[test]
fn one_of_two_commands_with_equal_stamps_wins_all_fields() {
    let mut first = Rows::default();
    first.mint(set_all("first"), [10, 10, 40]);
    let mut second = Rows::default();
    second.mint(set_all("second"), [20, 20, 30]);
    assert_eq!(first.merge(&second).fields(), ["second"; 2]);
}

#[test]
fn delete_spares_a_command_that_its_minter_has_but_its_read_has_missed() {
    let mut replica = Rows::default();
    replica.mint(set_all("old"), [1; 3]);
    let delete = replica.delete();
    replica.mint(set_all("new"), [2; 3]);
    replica.mint(delete, [3; 3]);
    assert_eq!(replica.fields(), ["new"; 2]);
    assert!(!Head::from_state(&replica.0[0]).is_deleted);
}

#[test]
fn delete_removes_what_it_has_read_although_its_minter_lacks_it() {
    let mut writer = Rows::default();
    writer.mint(set_all("old"), [1; 3]);
    let mut minter = Rows([writer.0[0].clone(), ObjectState::default(), ObjectState::default()]);
    minter.mint(writer.delete(), [2; 3]);
    let merged = minter.merge(&writer);
    assert_eq!(merged.fields(), [""; 0]);
    assert!(Head::from_state(&merged.0[0]).is_deleted);
    assert!(merged.0.iter().all(|row| !row.has_values()));
}

/// Seed 134 of `operators`: the restore's minter has the head of a client's update, but only one of its fields.
#[test]
fn restore_yields_to_a_field_that_its_minter_lacks() {
    let mut client = Rows::default();
    client.mint(set_all("new"), [1; 3]);
    let mut minter = client.clone();
    minter.0[2] = ObjectState::default();
    let since = Stamp::at(NOW.before(std::time::Duration::from_secs(10)));
    minter.mint_yielding(set_all("old"), [2; 3], Some(since));
    assert_eq!(minter.fields(), ["new", "old"]);
    assert_eq!(minter.merge(&client).fields(), ["new"; 2]);
}
