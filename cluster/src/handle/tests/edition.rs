//! Nodes of different format editions exchange no metadata. A bare gRPC client or server stands for edition 0.

use super::*;

#[test]
fn foreign_node_cannot_register() {
    let places = [place("a", true)];
    let node = Process::start(&places[0], &options(&places));
    node.wait(|state| state.cluster.is_some());
    let register = Command::RegisterNode {
        name: "foreign".to_owned(),
        address: "127.0.0.1:1".to_owned(),
        roles: Roles { front: true, ..Roles::default() },
        zone: None,
        replica: None,
        feature_level: 17,
    };
    node.run(async {
        let endpoint =
            tonic::transport::Endpoint::from_shared(format!("http://{}", places[0].address)).unwrap();
        let mut client = oteld_rpc::meta::meta_client::MetaClient::new(endpoint.connect().await.unwrap());
        let packed = rmp_serde::to_vec_named(&register).unwrap().into();
        let status = client.propose(ProposeRequest { packed, cluster: Bytes::new() }).await.unwrap_err();
        assert!(status.message().contains("an incompatible build"), "{status}");
        assert!(node.handle.read().await.unwrap().node_by_name("foreign").is_none());
    });
}

#[test]
fn foreign_metadata_is_not_decoded() {
    let places = [place("a", true)];
    let node = Process::start(&places[0], &options(&places));
    node.wait(|state| state.cluster.is_some());
    let response = node.run(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let foreign = MetaServer::new(MetaService { inner: node.handle.inner.clone() });
        tokio::spawn(Server::builder().add_service(foreign).serve_with_incoming(TcpIncoming::from(listener)));
        MetaClient::new(oteld_env::Net::Tcp).read(&address).await
    });
    assert!(
        matches!(&response, MetaResponse::Unknown(why) if why.contains("an incompatible build")),
        "{response:?}"
    );
}
