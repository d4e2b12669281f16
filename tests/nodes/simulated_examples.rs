//! `Simulation` passes the applications that the manual shows. The package `examples` simulates its own.

use std::collections::BTreeMap;

use electrode_replica::testing::{Request, Simulation};
use electrode_replica::{App, At};
use electrode_testkit::by_tier;
use serde::{Deserialize, Serialize};

/// Defines items, and a test that a file shows them.
macro_rules! shown_in {
    ($file:literal, $($item:item)*) => {
        $($item)*

        #[test]
        fn is_a_copy() {
            // Rustdoc's comment markers and hidden lines are no part of the code.
            let compact = |code: &str| code.replace(|c: char| c.is_whitespace() || "/#,".contains(c), "");
            $(assert!(compact(include_str!($file)).contains(&compact(stringify!($item))), "{}", stringify!($item));)*
        }
    };
}

mod readme {
    use super::*;

    shown_in! { "../../README.md",
        #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
        struct Counter(u64);

        impl App for Counter {
            type Command = u64;
            type Query = ();
            type Answer = u64;
            fn apply(&mut self, amount: u64, _: At) -> u64 {
                self.0 = self.0.saturating_add(amount);
                self.0
            }
            fn read(&self, _: ()) -> u64 {
                self.0
            }
        }
    }

    #[test]
    fn passes() {
        Simulation::<Counter>::new(|rng| {
            if rng.bool() { Request::Write(rng.u64(..99)) } else { Request::Read(()) }
        })
        .run(0..by_tier(2, 300));
    }
}

mod tutorial {
    use super::*;

    shown_in! { "../../replica/examples/tutorial-upgraded.rs",
        #[derive(Clone, Default, Serialize, Deserialize)]
        struct Visits {
            counts: BTreeMap<String, u64>,
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            was_reset: bool,
        }

        #[derive(Serialize, Deserialize)]
        enum Command {
            Visit(String),
            Reset(String),
        }

        impl App for Visits {
            type Command = Command;
            type Query = String;
            type Answer = u64;
            const FEATURE_LEVEL: u32 = 1;

            fn required_feature_level(&self, command: &Command) -> u32 {
                match command {
                    Command::Reset(_) if !self.was_reset => 1,
                    _ => 0,
                }
            }

            fn apply(&mut self, command: Command, _: At) -> u64 {
                match command {
                    Command::Visit(page) => *self.counts.entry(page).and_modify(|count| *count += 1).or_insert(1),
                    Command::Reset(page) => {
                        self.was_reset = true;
                        self.counts.remove(&page);
                        0
                    }
                }
            }

            fn read(&self, page: String) -> u64 {
                self.counts.get(&page).copied().unwrap_or(0)
            }
        }
    }

    /// A leader refuses `Reset` until it has heard every member's level, which is no fault of the application.
    #[test]
    fn passes_although_resets_are_refused() {
        Simulation::<Visits>::new(|rng| match (rng.u8(..10), format!("page{}", rng.u8(..5))) {
            (0, page) => Request::Write(Command::Reset(page)),
            (1..6, page) => Request::Write(Command::Visit(page)),
            (_, page) => Request::Read(page),
        })
        .run(0..by_tier(30, 300));
    }
}

mod timers {
    use super::*;

    shown_in! { "../../replica/src/app.rs",
        #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
        struct Lease(Option<u64>);

        impl App for Lease {
            type Command = u64;
            type Query = ();
            type Answer = bool;
            fn read(&self, _: ()) -> bool { self.0.is_some() }
            fn apply(&mut self, ttl_ms: u64, at: At) -> bool {
                let is_free = self.0.is_none();
                self.0.get_or_insert(at.time_ms().saturating_add(ttl_ms));
                is_free
            }
            fn next_timer_ms(&self) -> Option<u64> {
                self.0
            }
            fn on_timer(&mut self, _: At) {
                self.0 = None;
            }
        }
    }

    #[test]
    fn passes() {
        Simulation::<Lease>::new(
            |rng| if rng.bool() { Request::Write(rng.u64(..30)) } else { Request::Read(()) },
        )
        .run(0..by_tier(2, 300));
    }
}

#[test]
fn watched_rooms_pass() {
    Simulation::<crate::watching::example::Rooms>::new(|rng| {
        match (rng.u8(..50), format!("room{}", rng.u8(..5))) {
            (0, room) => Request::Watch((room, rng.usize(..10))),
            (1..5, room) => Request::Write((room, rng.alphabetic().into())),
            (_, room) => Request::Read((room, rng.usize(..1000))),
        }
    })
    .run(0..by_tier(2, 300));
}
