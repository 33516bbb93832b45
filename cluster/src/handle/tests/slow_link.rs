//! Tests a member that returns behind a link with little bandwidth.

use oteld_env::Net;
use oteld_env::net::Redirects;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

const BYTES_PER_SECOND: f64 = 2e6;

/// Forwards one connection to `target`, and throttles the bytes of the caller.
async fn forward(mut caller: TcpStream, target: String) -> std::io::Result<()> {
    let mut member = TcpStream::connect(target).await?;
    [&caller, &member].into_iter().try_for_each(|stream| stream.set_nodelay(true))?;
    let (mut requests, mut to_caller) = caller.split();
    let (mut replies, mut to_member) = member.split();
    let throttle = async {
        let mut buffer = vec![0; 64 << 10];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            tokio::time::sleep(Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND)).await;
            to_member.write_all(&buffer[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = throttle => ended,
        ended = tokio::io::copy(&mut replies, &mut to_caller) => ended.map(drop),
    }
}

/// Returns a network on which the connections to `target` are slow, for as long as `runtime` lives.
fn slow_net(runtime: &Runtime, target: &str) -> Net {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("binds");
    let address = listener.local_addr().expect("has an address").to_string();
    let redirects = Redirects::leak([(target.to_owned(), address)].into());
    let target = target.to_owned();
    runtime.spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            tokio::spawn(forward(caller, target.clone()));
        }
    });
    Net::Redirected(redirects)
}

fn load_rules(process: &Process, name: String, length: usize) {
    let files = [(name, Some(vec![1; length].into()))].into();
    let command = Command::SetRuleFiles { tenant: "shop".to_owned(), files, expect: Default::default() };
    // An election can fail the command, which is idempotent.
    process.run(async {
        while let Err(error) = process.handle.propose(command.clone()).await {
            assert!(!matches!(error, ProposeError::Rejected(_)), "{error}");
        }
    });
}

#[test]
fn returning_member_catches_up_on_a_slow_link() {
    let places = places();
    let runtime = Runtime::new().expect("a runtime");
    let net = slow_net(&runtime, &places[2].address);
    let options = MetaOptions { snapshot_entries: 50, ..options(&places) };
    let start = |place| Process::start_in(Env { net, ..Env::real() }, place, &options);
    let others = [start(&places[0]), start(&places[1])];
    let mut slow = start(&places[2]);
    slow.wait(|state| !state.shards.is_empty());

    // One heartbeat is too short for any of the large entries. The second backlog is sent as a snapshot.
    let entries = [200_000, 200_000, 200_000, 1_000_000];
    for (round, lengths) in [&entries[..], &[1; 60][..]].into_iter().enumerate() {
        drop(slow);
        for (number, length) in lengths.iter().enumerate() {
            load_rules(&others[0], format!("{round}.{number}"), *length);
        }
        let of_slow = |status: &Status| {
            let member = status.members.iter().find(|member| member.name == "c").expect("is a member");
            (member.matched_index, member.lag_ms)
        };
        let end = others[0].wait_status(|status| of_slow(status).1 > 0).last_log_index;
        slow = start(&places[2]);
        others[0].wait_status(|status| matches!(of_slow(status), (Some(index), 0) if index >= end));
    }
}
