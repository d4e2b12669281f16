//! One command or script of a request.

use crate::redis::catalog::Entry;
use crate::redis::lua::{self, Budget, Script};
use crate::redis::outcome::{Refusal, Rest, Shape};
use crate::redis::sandbox::{Needs, Sandbox};
use crate::redis::wire::Reply;
use crate::store::Command;
use crate::store::databases::name_in;

/// Something that is answered in its turn.
#[derive(Debug)]
pub enum Step {
    /// Answered already.
    Said(Reply),
    /// An encoded command of the store.
    Command {
        command: Vec<u8>,
        name: &'static str,
        shape: Shape,
    },
    /// Any other command.
    Request {
        database: u8,
        entry: &'static Entry,
        rest: Vec<Vec<u8>>,
    },
    Script(Script),
    /// Checks the syntax of a script.
    Compile(Vec<u8>),
}

impl Step {
    pub fn request(database: u8, entry: &'static Entry, rest: Rest<'_>) -> Self {
        Self::Request { database, entry, rest: rest.iter().map(|word| word.to_vec()).collect() }
    }

    pub(super) fn run(&self, sandbox: &mut Sandbox, budget: &Budget) -> Result<Reply, Refusal> {
        let (name, said) = match self {
            Self::Said(reply) => return Ok(reply.clone()),
            Self::Compile(source) => ("script", lua::check(source).map(|()| Reply::OK)),
            Self::Script(script) => return lua::run(script, sandbox, budget),
            Self::Command { command, name, shape } => {
                (*name, sandbox.apply(Command::parse(command)?, *shape, name))
            }
            Self::Request { database, entry, rest } => {
                sandbox.database = *database;
                (entry.name, entry.execute(sandbox, &rest.iter().map(Vec::as_slice).collect::<Vec<_>>()))
            }
        };
        Ok(said.unwrap_or_else(|refusal| Reply::Error(refusal.text(name, &[]))))
    }

    /// Adds what it is known to need before it has run.
    pub(super) fn announce(&self, needs: &mut Needs) {
        let (database, keys, writes): (_, Vec<_>, _) = match self {
            Self::Said(_) | Self::Command { .. } | Self::Compile(_) => return,
            Self::Script(script) => (script.database, script.keys.iter().collect(), script.writes),
            Self::Request { database, entry, rest } => {
                let keys = (0..).zip(rest).filter(|(at, _)| entry.keys.has(*at)).map(|(_, key)| key);
                (*database, keys.collect(), entry.name != "memory")
            }
        };
        needs.op |= writes && !keys.is_empty();
        needs.keys.extend(keys.into_iter().map(|key| name_in(database, key).into_owned()));
    }
}
