//! Tests nodes that watch the metadata without being meta members.

use oteld_rpc::meta::WatchRequest;
use tokio_stream::StreamExt;

use super::*;

#[test]
fn watchers_of_a_member_that_leaves_follow_another_one() {
    let mut places = places();
    places.push(place("front", false));
    let processes = start_all(&places);
    let service = MetaService { inner: processes[0].handle.inner.clone() };
    processes[0].run(async {
        let watch = service.watch(tonic::Request::new(WatchRequest::default())).await;
        let mut states = watch.expect("it runs").into_inner();
        assert!(states.next().await.is_some_and(|state| state.is_ok()));
        processes[0].handle.leave();
        while states.next().await.is_some() {}
    });
    assert_eq!(processes[3].set("x", "1").expect("is applied"), Applied::Done);
    processes[3].wait(|state| setting(state, "x") == Some("1"));
}

#[test]
fn node_starts_from_cached_metadata_without_meta_group() {
    let mut places = places();
    places.push(place("front", false));
    let mut processes = start_all(&places);
    let front = processes.pop().expect("runs");
    let known = front.wait(|state| state.nodes.len() == 4);
    let saved = || {
        let env = Env::real();
        follow::load(&*env.disk, places[3].dir.path())
            .is_some_and(|state| state.changed_at >= known.changed_at)
    };
    front.run(async {
        while !saved() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    drop((processes, front));
    let mut options = options(&places);
    options.timing.propose = Duration::from_millis(300);
    let front = Process::start(&places[3], &options);
    assert_eq!(front.handle.state().shards, known.shards);
    assert!(front.run(front.handle.read()).is_err(), "a linearizable read needs the group");
}
