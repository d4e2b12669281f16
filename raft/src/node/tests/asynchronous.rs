//! Tests of `wait_async`.

use std::future::ready;

use super::*;

/// Member 2 runs no timer, so only its socket or its kernel can wake it.
#[test]
fn wait_survives_cancellation_and_wakes_for_each_entry() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for mut group in Group::variants() {
        group.stop(3);
        let mut follower = group.members.remove(&2).unwrap();
        let follow = async {
            while follower.applied.len() < 50 {
                tokio::select! {
                    biased;
                    result = follower.node.wait_async() => result.unwrap(),
                    () = ready(()) => follower.node.wait_async().await.unwrap(),
                }
                follower.handle_ready();
            }
        };
        std::thread::scope(|scope| {
            let follower = scope.spawn(|| {
                runtime
                    .block_on(async { tokio::time::timeout(Duration::from_secs(60), follow).await })
                    .unwrap();
            });
            for value in 0..50 {
                let index = group.member(1).propose([value]);
                group.run(&[1], |group| group.member(1).log().applied == index);
            }
            group.run(&[1], |_| follower.is_finished());
        });
        assert!(follower.applied.iter().map(|data| data[0]).eq(0..50));
    }
}
