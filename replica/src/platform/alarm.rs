//! A wait whose end another thread schedules, without waking the waiting thread.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

/// Rings after a timeout, or while a descriptor is readable. It keeps ringing until it is [set](Self::set) again.
pub(crate) struct Alarm {
    epoll: OwnedFd,
    timer: OwnedFd,
    source: OwnedFd,
}

#[cfg(target_os = "linux")]
impl Alarm {
    /// Creates a silent alarm that can watch `source`. Returns `None` if the system has no such alarms.
    pub(crate) fn new(source: BorrowedFd<'_>) -> io::Result<Option<Self>> {
        use rustix::event::epoll::{CreateFlags, EventData, EventFlags, add, create};
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        if electrode::internal::sys::PORTABLE {
            return Ok(None);
        }
        let (epoll, source) = (create(CreateFlags::CLOEXEC)?, source.try_clone_to_owned()?);
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        add(&epoll, &timer, EventData::new_u64(0), EventFlags::IN)?;
        add(&epoll, &source, EventData::new_u64(0), EventFlags::empty())?;
        Ok(Some(Self { epoll, timer, source }))
    }

    /// Sets the timeout and watches the descriptor, or with `None` silences the alarm.
    pub(crate) fn set(&self, timeout: Option<Duration>) {
        use rustix::event::epoll::{EventData, EventFlags, modify};
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        // A time of zero stops the timer.
        let time = timeout.map_or(Duration::ZERO, |timeout| timeout.max(Duration::from_nanos(1)));
        let it_value = Timespec::try_from(time).expect("the timeout is short");
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &setting).expect("the time is valid");
        let events = if timeout.is_some() { EventFlags::IN } else { EventFlags::empty() };
        modify(&self.epoll, &self.source, EventData::new_u64(0), events).expect("the source is registered");
    }

    /// Sleeps until the alarm rings or a signal arrives.
    pub(crate) fn wait(&self) -> io::Result<()> {
        let mut events = [std::mem::MaybeUninit::uninit()];
        match rustix::event::epoll::wait(&self.epoll, &mut events, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(not(target_os = "linux"))]
impl Alarm {
    pub(crate) fn new(_: BorrowedFd<'_>) -> io::Result<Option<Self>> {
        Ok(None)
    }

    pub(crate) fn set(&self, _: Option<Duration>) {
        unreachable!(
            "this system creates no alarm, but {:?} exists",
            [&self.epoll, &self.timer, &self.source]
        )
    }

    pub(crate) fn wait(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
