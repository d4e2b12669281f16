//! The typed state machine trait [`App`], and its adapter to [`StateMachine`].
//!
//! Commands, queries, responses and states are encoded as MessagePack with field names, so a later version of
//! an application can add a variant or a field with a default. A member that meets an unknown field or
//! variant reports it and stops.

pub(crate) mod api;
mod image;
pub(crate) mod on_disk;

use std::io::Read;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::machine::on_disk::MachineError;
use crate::machine::state_digest::StateDigest;
use crate::packed::{is_shallow, skip_value, unpack_slice};
pub use crate::packed::{pack, unpack};

use crate::machine::{
    At, CacheKey, Changes, Halt, Image, Invalidations, RequestKind, RestoreError, StateMachine, Stats,
};

/// A replicated state machine with typed commands. `Default` is its initial state, and its serde form is the
/// snapshot.
///
/// The rules of [`StateMachine`] apply: [`Self::apply`] must be deterministic and free of side effects,
/// and must not panic.
///
/// Values are encoded as MessagePack, which has a single null. A request or response with `Some(None)` or `Some(())` fails,
/// because it would arrive as `None`. Snapshots keep such values from protocol version 4 on.
/// A request can be nested up to 128 levels deep. By default, an encoded command of up to 1,316 bytes (1,296
/// with IPv6) fits one packet. The node may split a command into several ops, and applies it atomically.
///
/// # Examples
///
/// ```
/// use electrode_replica::{App, At};
/// use serde::{Deserialize, Serialize};
/// use std::collections::BTreeMap;
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Visits(BTreeMap<String, u64>);
///
/// impl App for Visits {
///     type Command = String;
///     type Query = String;
///     type Answer = u64;
///     fn apply(&mut self, page: String, _: At) -> u64 {
///         let seen = self.0.entry(page).or_default();
///         *seen += 1;
///         *seen
///     }
///     fn read(&self, page: String) -> u64 {
///         self.0.get(&page).copied().unwrap_or(0)
///     }
/// }
/// ```
///
/// # Snapshots
///
/// A snapshot starts by cloning the state on the applying thread. Make a large state cheap to clone with the
/// `imbl` crate or `Arc::make_mut`. The clone must be independent of the original, so do not use
/// `Arc<RwLock<_>>` or `Arc<Mutex<_>>`. [`testing::assert_deterministic`](crate::testing::assert_deterministic) checks this.
///
/// A member that finds a snapshot changed after it was taken discards it and warns. From then on, it pauses its
/// requests while it encodes a snapshot. Do not rely on this check, which can miss the change if the encoded
/// state exceeds 128 KiB.
///
/// A member decodes each snapshot that it stores. If that fails, it warns and keeps its log.
///
/// With a large state, the memory allocator can stall a node, for example after a snapshot is freed. The
/// key-value server avoids that by disabling transparent huge pages, and by returning freed memory to the
/// system on a separate thread.
///
/// # Rolling upgrades
///
/// Members run different releases during an upgrade, and one that meets an unknown command field or variant stops and names
/// it, to avoid diverging. So when you add one, raise [`Self::FEATURE_LEVEL`] and return that level from
/// [`Self::required_feature_level`]. The leader then refuses the command until all members are upgraded.
///
/// A new field needs `#[serde(default)]`, and `skip_serializing_if` to keep it out of the commands that do not use it.
/// Snapshots are not gated, so a new field of the state must be skipped too until a new command has set it.
///
/// **Never change what an existing command does to the state**, not even to a new field: members would apply it differently. Add a
/// command instead, or one that switches the new behaviour on.
///
/// When the layout of the state or of commands changes incompatibly, raise [`Self::VERSION`] and read the old layout in
/// [`Self::upgrade`] and [`Self::upgrade_command`].
///
/// Inside internally tagged enums, untagged enums and flattened structs, serde hides unknown fields, and a
/// member can miss them. Put `#[serde(deny_unknown_fields)]` on such types. You must then raise the version
/// when the state gains a field or a command loses one.
///
/// # Faults
///
/// The node catches panics, unless you build with `panic = "abort"`, and watches for calls that do not return.
/// `Failing`, `Hung` and `Unresponsive` are values of [`Health`](crate::Health). If the leader has one of them,
/// another voter takes over. Calls on such a node still end at their timeout. Only its caller learns of a fault in
/// a response.
///
/// | when | your code | after a panic or an error | during a hang |
/// |---|---|---|---|
/// | in the caller | `Serialize` of a request, `Deserialize` of a response | The request fails. | That caller blocks. |
/// | admitting a request | its `Deserialize` and `Drop`, `grows`, `required_feature_level` | The leader refuses the request. | `Unresponsive` |
/// | changing the state | `apply`, `on_timer`, `on_outage`, `Drop` of a replaced state | The member stops. | `Hung` |
/// | describing the state | `next_timer_ms`, `state_bytes` | The member stops. | `Unresponsive` or `Hung` |
/// | reading | `read`, `watch`, the closures of `inspect` and `wait_until` | That call fails. | `Hung` |
/// | responding | `Serialize` and `Drop` of a response | A write fails with `Applied`. A read fails. | `Hung` |
/// | caching | `cache_key`, `invalidations`, `timer_invalidations` | The node does without the cached response, and wakes all watchers. | `Unresponsive` or `Hung` |
/// | starting a snapshot or a divergence check | `Clone` | That snapshot or check fails. | `Hung` |
/// | encoding or hashing | `Serialize` of the state | That snapshot or check fails. | The member warns. |
/// | loading a snapshot | `Default`, `Deserialize`, `upgrade` | The member fetches it again. | `Failing` |
/// | in `start`, or in a backup from a directory | any call | That function returns an error. | That caller blocks. |
/// | cleaning up | `Drop` of a clone, or of the state at a stop | The node contains the panic. | The member warns. |
///
/// A member is also `Failing` after a failed snapshot. If the encoding of a snapshot that it sends hangs, it
/// gives up after 100 leader timeouts, and waits longer the next time. A member that fails to load another
/// member's snapshot three times stops.
#[doc(alias = "FSM")]
pub trait App: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A request that changes the state.
    type Command: Serialize + DeserializeOwned;
    /// A read-only request.
    type Query: Serialize + DeserializeOwned;
    /// The response to a command or query.
    type Answer: Serialize + DeserializeOwned;
    /// The layout version of the state and commands. Snapshots and commands carry the version that wrote them. A
    /// member that meets another version calls [`Self::upgrade`] or [`Self::upgrade_command`].
    const VERSION: u32 = 0;
    /// The highest feature level whose commands this build can apply. Raise it in each release that adds a command or a command
    /// field. Members announce it, and [`Status::not_upgraded`](crate::Status::not_upgraded) names those that are behind.
    const FEATURE_LEVEL: u32 = 0;

    /// The name that data directories, snapshots and backups record. A member refuses data with another name, so never change it.
    ///
    /// An application that had no name can be given one. Applications without a name are not told apart from each other.
    /// To roll back to a release that had no name, delete `machine.json` from the data directory.
    const MACHINE_ID: &'static str = "";
    /// The size limit of a write's encoded response, up to 1 MiB. [`StateMachine::response_bytes_max`] describes the cost of raising it.
    /// You can raise it in a rolling upgrade.
    const RESPONSE_BYTES_MAX: usize = crate::machine::RESPONSE_BYTES_MAX;

    /// Whether members compare their whole states in the background. Each check clones the state, and the checks are spaced so that
    /// cloning takes at most 0.5% of the time. Turn this off if a single clone takes too long.
    ///
    /// Members always compare their ops and the responses to writes, several times per second. They compare a hash
    /// of the state at most once per second by default, and only if they have the same [`Self::VERSION`].
    ///
    /// If either differs, the member raises an alarm. If both do, its state is *known to differ*: it neither leads nor
    /// serves reads until it has repaired its state from the leader's snapshot. The same holds if its replay of the log
    /// differs from its state before a restart. Without this check, nothing is known to differ.
    ///
    /// The hash covers whatever `Serialize` writes. It ignores the order of maps and sets, so a `HashMap` in the
    /// state is fine. The order of a list counts, except inside a set, and inside a type that serde renames,
    /// flattens or converts.
    ///
    /// | cause of a false alarm | remedy |
    /// |---|---|
    /// | A response contains a `HashMap` or `HashSet`. Responses are compared as bytes. | Use a B-tree instead. |
    /// | A field of the state may differ between members. | Mark it `#[serde(skip)]`. |
    /// | A handwritten `Serialize` turns a hash table into a list. | Sort the list. |
    ///
    /// While releases are mixed, three harmless changes can raise the alarm too: a changed response to a write, a
    /// renamed type, and a new state field whose default is not zero or empty. If the alarm follows a restart, as
    /// in an upgrade, the members repeat the comparison without the usual pause.
    ///
    /// Each of these cases affects only the responses or only the hash. If one release changes both, raise [`Self::VERSION`].
    const CHECKS_STATE: bool = true;

    /// Applies a committed command. `at` holds its op number and cluster time. Every member applies the same
    /// commands in the same order.
    fn apply(&mut self, command: Self::Command, at: At) -> Self::Answer;

    /// Runs a query on one member, without logging it. [`read_time_ms`](crate::read_time_ms) returns the cluster time.
    fn read(&self, query: Self::Query) -> Self::Answer;

    /// Runs the query of a [`Watcher`](crate::Watcher), which contains a cursor of your choice.
    ///
    /// If something has changed after the cursor, return it with the query that continues from there. Otherwise return the key
    /// that [`Self::invalidations`] and [`Self::timer_invalidations`] list when that may no longer be so. The result must
    /// depend only on the state, because a watcher can move to another member. A watcher can lag by any number of changes, so
    /// keep the latest ones in the state, and respond to an older cursor with the whole value.
    ///
    /// # Examples
    ///
    /// ```
    /// use electrode_replica::{App, At, CacheKey, Changes, Invalidations};
    ///
    /// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// struct Rooms(std::collections::BTreeMap<String, Vec<String>>);
    ///
    /// impl App for Rooms {
    ///     /// A room, and a message for it.
    ///     type Command = (String, String);
    ///     /// A room, and how many of its messages the caller has.
    ///     type Query = (String, usize);
    ///     type Answer = Vec<String>;
    ///
    ///     fn apply(&mut self, (room, message): (String, String), _: At) -> Vec<String> {
    ///         self.0.entry(room).or_default().push(message);
    ///         Vec::new()
    ///     }
    ///     fn read(&self, (room, seen): (String, usize)) -> Vec<String> {
    ///         self.0.get(&room).into_iter().flatten().skip(seen).take(100).cloned().collect()
    ///     }
    ///     fn watch(&self, (room, seen): (String, usize)) -> Changes<Vec<String>, (String, usize)> {
    ///         match self.read((room.clone(), seen)) {
    ///             messages if messages.is_empty() => Changes::Pending(CacheKey::new(room.as_bytes())),
    ///             messages => Changes::Ready { next: (room, seen + messages.len()), response: messages },
    ///         }
    ///     }
    ///     fn invalidations((room, _): &(String, String), invalidations: &mut Invalidations) {
    ///         invalidations.key(room.as_bytes());
    ///     }
    /// }
    /// ```
    #[doc(alias = "subscribe", alias = "long poll")]
    fn watch(&self, _query: Self::Query) -> Changes<Self::Answer, Self::Query> {
        Changes::Refused
    }

    /// Returns the [feature level](Self::FEATURE_LEVEL) that all members, including learners, must have announced before the leader
    /// accepts this command. Until then, it fails with [`Reason::NotUpgraded`](crate::Reason::NotUpgraded), or with
    /// [`Reason::Refused`](crate::Reason::Refused) if the leader itself lacks that level.
    ///
    /// Return 0 once the state shows that the feature is in use. Otherwise its commands fail whenever the leader has
    /// not heard from some member since its own start.
    ///
    /// **After the first such command, a member cannot go back to an older build**: it would stop at that command.
    ///
    /// # Examples
    ///
    /// ```
    /// # use electrode_replica::{App, At};
    /// # use serde::{Deserialize, Serialize};
    /// #[derive(Serialize, Deserialize)]
    /// enum Command {
    ///     Add(u64),
    ///     Reset, // New in this release.
    /// }
    ///
    /// #[derive(Clone, Default, Serialize, Deserialize)]
    /// struct Counter {
    ///     total: u64,
    ///     #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ///     was_reset: bool,
    /// }
    ///
    /// impl App for Counter {
    /// #   type Command = Command;
    /// #   type Query = ();
    /// #   type Answer = u64;
    /// #   fn read(&self, _: ()) -> u64 { self.total }
    ///     const FEATURE_LEVEL: u32 = 1;
    ///
    ///     fn required_feature_level(&self, command: &Command) -> u32 {
    ///         u32::from(matches!(command, Command::Reset) && !self.was_reset)
    ///     }
    ///     fn apply(&mut self, command: Command, _: At) -> u64 {
    ///         match command {
    ///             Command::Add(amount) => self.total += amount,
    ///             Command::Reset => (self.total, self.was_reset) = (0, true),
    ///         }
    ///         self.total
    ///     }
    /// }
    /// ```
    #[doc(alias = "machine_version", alias = "cluster_version")]
    fn required_feature_level(&self, _command: &Self::Command) -> u32 {
        0
    }

    /// Returns the cluster time of the earliest timer, which must depend only on the state. It is called for every op, so keep the
    /// deadlines sorted.
    #[doc(alias = "deadline")]
    fn next_timer_ms(&self) -> Option<u64> {
        None
    }

    /// Handles and removes the timers that are due at `at.time_ms()`. The rules of [`Self::apply`] hold here too.
    ///
    /// Every member calls this at each op whose time has reached [`Self::next_timer_ms`], before that op's
    /// command. An idle leader appends a no-op when a timer is due. Reads see the effect from that op on, as
    /// they see a write.
    ///
    /// When you add timers to a running application, let only new commands set them. Otherwise members that are
    /// not upgraded yet, and members that replay their logs, reach a different state.
    ///
    /// # Examples
    ///
    /// ```
    /// # use electrode_replica::{App, At};
    /// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// struct Lease(Option<u64>);
    ///
    /// impl App for Lease {
    /// #   type Command = u64;
    /// #   type Query = ();
    /// #   type Answer = bool;
    /// #   fn read(&self, _: ()) -> bool { self.0.is_some() }
    ///     fn apply(&mut self, ttl_ms: u64, at: At) -> bool {
    ///         let is_free = self.0.is_none();
    ///         self.0.get_or_insert(at.time_ms().saturating_add(ttl_ms));
    ///         is_free
    ///     }
    ///     fn next_timer_ms(&self) -> Option<u64> {
    ///         self.0
    ///     }
    ///     fn on_timer(&mut self, _: At) {
    ///         self.0 = None;
    ///     }
    /// }
    /// ```
    #[doc(alias = "tick", alias = "expiry")]
    fn on_timer(&mut self, _at: At) {}

    /// Reports that the group may have served nobody during the last `duration_ms` of cluster time. Postpone the deadlines of
    /// leases by that much, because their holders could not renew them. The rules of [`Self::apply`] hold here too.
    ///
    /// Every member calls this at the same op, before [`Self::on_timer`], from [protocol version](crate::Membership::upgrade) 5 on.
    /// It follows each change of leader, and each time that a leader stood still or could not commit for a leader timeout.
    /// The duration is the time since the previous op, so it includes any idle time before the outage. One outage can take several calls.
    ///
    /// Each call wakes all watchers. When you add this to a running application, let it change only what new commands have created, as with timers.
    #[doc(alias = "downtime", alias = "election")]
    fn on_outage(&mut self, _duration_ms: u64, _at: At) {}

    /// Returns the state's approximate size in memory. It is called for every write, so keep a running total.
    /// With the default, `None`, no size limit applies.
    fn state_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns whether a command could grow the state. Such commands are refused once [`Self::state_bytes`]
    /// reaches a member's limit ([`Builder::state_bytes_max`](crate::Builder::state_bytes_max)), or no
    /// quorum has room on its volumes. Return `false` for deletions.
    fn grows(_command: &Self::Command) -> bool {
        true
    }

    /// Returns a query's key in the kernel read cache, or `None` to leave it uncached. [`Self::invalidations`] must
    /// invalidate the key whenever the response changes. Enable the cache with
    /// [`Builder::read_cache`](crate::Builder::read_cache).
    fn cache_key(&self, _query: &Self::Query) -> Option<CacheKey> {
        None
    }

    /// Lists the keys of the cached responses and [watchers](Self::watch) that a command can affect. The default invalidates all keys.
    /// [`testing::assert_invalidations`](crate::testing::assert_invalidations) finds missing ones for the cache, and `testing::Simulation` for both.
    fn invalidations(_command: &Self::Command, invalidations: &mut Invalidations) {
        invalidations.everything();
    }

    /// Like [`Self::invalidations`], for the call of [`Self::on_timer`] that follows.
    fn timer_invalidations(&self, _at: At, invalidations: &mut Invalidations) {
        invalidations.everything();
    }

    /// Decodes a state stored by version `from`. Keep the older type, read it with [`unpack`], and convert it.
    ///
    /// Refuse the versions that you do not know. The node also calls this for later versions, whose data might
    /// decode as an old type and mean something else.
    ///
    /// # Errors
    ///
    /// Return [`RestoreError::Version`] for an unsupported version, or [`RestoreError::Unreadable`] if
    /// decoding fails.
    fn upgrade(from: u32, _old: &mut dyn Read) -> Result<Self, RestoreError> {
        Err(RestoreError::Version(from))
    }

    /// Decodes a command of another version, from the log or from a member that is not upgraded yet. The
    /// default decodes it with the current layout. Refuse unknown versions, as in [`Self::upgrade`].
    ///
    /// A new command layout takes two releases, because every member must be able to read it before anyone sends it:
    ///
    /// 1. The first release keeps the old version and layout. This method converts the new commands to the old type.
    /// 2. The second release raises [`Self::VERSION`], and sends the new layout.
    ///
    /// # Errors
    ///
    /// Return an error if the command cannot be decoded. A leader then rejects it; a member that must apply
    /// it stops.
    fn upgrade_command(_from: u32, old: &[u8]) -> Result<Self::Command, RestoreError> {
        unpack(&mut &*old)
    }
}

/// Adapts an [`App`] to [`StateMachine`].
///
/// A command is encoded as the application's version followed by the value, and a response as the value
/// alone. An empty command is a no-op that opens a session.
#[derive(Clone, Debug, Default)]
pub struct Typed<A>(pub A);

impl<A: App> Typed<A> {
    /// Encodes a command.
    ///
    /// # Errors
    ///
    /// Fails if the command cannot be serialised.
    pub fn encode_command(command: &A::Command) -> std::io::Result<Vec<u8>> {
        api::encode_command::<A>(command)
    }
}

impl<A: App> StateMachine for Typed<A> {
    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        if command.is_empty() {
            return Ok(());
        }
        let command = api::decode_strictly::<A>(command).map_err(|error| Halt(error.to_string()))?;
        api::encode_write_response::<A>(self.0.apply(command, at), response);
        Ok(())
    }

    fn read(&self, query: &[u8], response: &mut Vec<u8>) {
        if let Ok(query) = api::decode::<A, _>(query) {
            api::encode_response::<A>(&self.0.read(query), response);
        }
    }

    fn watch(&self, query: &[u8]) -> Result<Changes, MachineError> {
        api::watch::<A>(query, |query| Ok(self.0.watch(query)))
    }

    fn state_digest(&self) -> Option<StateDigest> {
        A::CHECKS_STATE.then(|| image::digest(&self.0))
    }

    fn response_bytes_max(&self) -> usize {
        A::RESPONSE_BYTES_MAX
    }

    fn next_timer_ms(&self) -> Option<u64> {
        self.0.next_timer_ms()
    }

    fn on_timer(&mut self, at: At) {
        self.0.on_timer(at);
    }

    fn on_outage(&mut self, duration_ms: u64, at: At) {
        self.0.on_outage(duration_ms, at);
    }

    fn timer_invalidations(&self, at: At, invalidations: &mut Invalidations) {
        self.0.timer_invalidations(at, invalidations);
    }

    fn image(&self) -> Image {
        image::take(&self.0)
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        self.0 = if version == A::VERSION { unpack(image)? } else { A::upgrade(version, image)? };
        Ok(())
    }

    fn app_state(&self) -> Option<&dyn std::any::Any> {
        Some(&self.0)
    }

    fn restores_concurrently(&self) -> bool {
        true
    }

    fn check(&self, request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        api::check::<A>(request, kind, |command| self.0.required_feature_level(&command) <= A::FEATURE_LEVEL)
    }

    fn feature_level(&self) -> u32 {
        A::FEATURE_LEVEL
    }

    fn required_feature_level(&self, command: &[u8]) -> u32 {
        api::decode_command::<A>(command).map_or(0, |command| self.0.required_feature_level(&command))
    }

    fn grows(&self, command: &[u8]) -> bool {
        // An empty command opens a session.
        !command.is_empty() && api::decode_command::<A>(command).is_ok_and(|command| A::grows(&command))
    }

    fn cache_key(&self, query: &[u8]) -> Option<CacheKey> {
        self.0.cache_key(&unpack_slice(query).ok()?)
    }

    fn invalidations(&self, command: &[u8], invalidations: &mut Invalidations) {
        // An empty command only opens a session, and one that does not decode is never applied.
        if let Ok(command) = api::decode_command::<A>(command) {
            A::invalidations(&command, invalidations);
        }
    }

    fn stats(&self) -> Stats {
        Stats { bytes: self.0.state_bytes(), ..Stats::default() }
    }

    fn machine_id(&self) -> String {
        crate::machine_id::of_app(A::MACHINE_ID)
    }

    fn recognizes_command(&self, command: &[u8]) -> bool {
        let Ok((version, payload)) = api::split_version(command) else { return false };
        // The default `upgrade_command` ignores trailing bytes, so it can accept the start of a foreign command.
        let is_prefix = || skip_value(payload) != Some(&[]) && unpack::<A::Command>(&mut &*payload).is_ok();
        is_shallow(command) && api::decode_payload::<A>(version, payload).is_ok() && !is_prefix()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Sum {
        total: u64,
    }

    impl App for Sum {
        type Command = Add;
        type Query = ();
        type Answer = u64;
        fn apply(&mut self, add: Add, _: At) -> u64 {
            self.total += add.amount;
            self.total
        }
        fn read(&self, (): ()) -> u64 {
            self.total
        }
    }

    #[derive(Serialize, Deserialize)]
    struct Add {
        amount: u64,
    }

    /// The next version of `Sum`, with a new command field and a new state layout.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Sums {
        totals: Vec<u64>,
    }

    impl App for Sums {
        type Command = AddTo;
        type Query = ();
        type Answer = u64;
        const VERSION: u32 = 1;
        fn apply(&mut self, AddTo { amount, index }: AddTo, _: At) -> u64 {
            if self.totals.len() <= index {
                self.totals.resize(index + 1, 0);
            }
            self.totals[index] += amount;
            self.totals[index]
        }
        fn read(&self, (): ()) -> u64 {
            self.totals.iter().sum()
        }
        fn upgrade(from: u32, old: &mut dyn Read) -> Result<Self, RestoreError> {
            match from {
                0 => unpack(old).map(|Sum { total }| Self { totals: vec![total] }),
                _ => Err(RestoreError::Version(from)),
            }
        }
    }

    #[derive(Serialize, Deserialize)]
    struct AddTo {
        amount: u64,
        #[serde(default, skip_serializing_if = "is_zero")]
        index: usize,
    }

    fn is_zero(index: &usize) -> bool {
        *index == 0
    }

    fn apply<A: App>(machine: &mut Typed<A>, command: &[u8]) -> Result<u64, Halt> {
        let mut response = Vec::new();
        assert_eq!(
            machine.check(command, RequestKind::Write).is_some(),
            api::decode_command::<A>(command).is_ok()
        );
        machine.apply(command, At::new(1, 2), &mut response)?;
        Ok(unpack(&mut &response[..]).unwrap())
    }

    fn image<A: App>(machine: &Typed<A>) -> (u32, Vec<u8>) {
        let (image, mut bytes) = (machine.image(), Vec::new());
        (image.write)(&mut bytes).unwrap();
        (image.version, bytes)
    }

    #[test]
    fn versions_interoperate_until_a_new_field_is_used() {
        let (mut old, mut new) = (Typed(Sum::default()), Typed(Sums::default()));
        let old_command = Typed::<Sum>::encode_command(&Add { amount: 3 }).unwrap();
        let new_command = Typed::<Sums>::encode_command(&AddTo { amount: 4, index: 0 }).unwrap();
        for (command, total) in [(&old_command, 3), (&new_command, 7)] {
            assert_eq!(apply(&mut old, command), Ok(total));
            assert_eq!(apply(&mut new, command), Ok(total));
        }
        let (version, state) = image(&old);
        let mut replaced = Typed(Sums::default());
        replaced.restore(version, &mut &state[..]).unwrap();
        assert_eq!(image(&replaced), image(&new));

        let unknown = Typed::<Sums>::encode_command(&AddTo { amount: 1, index: 2 }).unwrap();
        assert_eq!(apply(&mut new, &unknown), Ok(1));
        let halt = apply(&mut old, &unknown).unwrap_err();
        assert!(halt.0.contains("index"), "{halt}");
        let (version, state) = image(&new);
        assert_eq!(old.restore(version, &mut &state[..]), Err(RestoreError::Version(1)));
    }

    #[test]
    fn check_rejects_malformed_requests() {
        let machine = Typed(Sum::default());
        let good = Typed::<Sum>::encode_command(&Add { amount: 3 }).unwrap();
        assert_eq!(machine.check(&good, RequestKind::Write), Some(RequestKind::Write));
        for cut in 1..good.len() {
            assert_eq!(machine.check(&good[..cut], RequestKind::Write), None, "{cut}");
        }
        assert_eq!(machine.check(&[&good[..], &[0]].concat(), RequestKind::Write), None);
        assert_eq!(machine.check(b"SET k v", RequestKind::Write), None);
        assert_eq!(machine.check(&good, RequestKind::Read), None);
    }
}
