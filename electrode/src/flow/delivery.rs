//! Delivery rate estimation, as in draft-cheng-iccrg-delivery-rate-estimation.

/// The state of a flow when a packet was sent.
#[derive(Copy, Clone, Debug, Default)]
pub(super) struct Transmission {
    pub sent_at: u64,
    /// The bytes that had been delivered.
    pub delivered: u64,
    delivered_at: u64,
    /// When the most recently delivered packet was sent.
    previous_sent_at: u64,
    /// Whether the application had recently run out of data. The packet's sample is then only a lower bound.
    pub is_app_limited: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct DeliveryRate {
    delivered: u64,
    delivered_at: u64,
    previous_sent_at: u64,
    /// Packets are application-limited until more than this many bytes have been delivered.
    app_limited_upto: Option<u64>,
}

impl DeliveryRate {
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    /// Records that the flow sends less than the path could carry, while `in_flight` bytes are unacknowledged.
    pub(crate) fn mark_app_limited(&mut self, in_flight: u64) {
        self.app_limited_upto = Some(self.delivered + in_flight);
    }

    /// Records a packet. `in_flight` does not include it.
    pub(crate) fn on_sent(&mut self, now: u64, in_flight: u64) -> Transmission {
        if in_flight == 0 {
            (self.delivered_at, self.previous_sent_at) = (now, now);
        }
        let Self { delivered, delivered_at, previous_sent_at, app_limited_upto } = *self;
        let is_app_limited = app_limited_upto.is_some_and(|upto| delivered <= upto);
        Transmission { sent_at: now, delivered, delivered_at, previous_sent_at, is_app_limited }
    }

    /// Records an ack of `bytes`, of which `latest` was sent last, and returns the rate in bytes per nanosecond.
    /// Later samples count from `due_at`. An interval below `min_rtt` gives no sample, because the ack must belong
    /// to an earlier transmission.
    pub(crate) fn on_ack(
        &mut self,
        now: u64,
        due_at: u64,
        latest: &Transmission,
        bytes: u64,
        min_rtt: u64,
    ) -> Option<f64> {
        (self.delivered, self.delivered_at) = (self.delivered + bytes, due_at);
        self.previous_sent_at = self.previous_sent_at.max(latest.sent_at);
        // Acks can arrive in a burst, but data cannot be delivered faster than it was sent.
        let interval = now
            .saturating_sub(latest.delivered_at)
            .max(latest.sent_at.saturating_sub(latest.previous_sent_at))
            .max(1);
        (interval >= min_rtt)
            .then(|| self.delivered.saturating_sub(latest.delivered) as f64 / interval as f64)
    }
}
