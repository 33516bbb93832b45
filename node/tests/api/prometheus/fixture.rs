//! Test fixture: adds metrics to the stub cluster, and queries them through the Prometheus API.

use std::sync::Arc;

use axum::body::Body;
use http::{Request, StatusCode};
use oteld::read::prometheus;
use oteld_columnar::model::identity::series_id;
use oteld_columnar::model::*;

use crate::stub::StubCluster;

/// Start time of the test data, in seconds since the Unix epoch.
pub(super) const START: u64 = 1_700_000_000;

pub(super) const COUNTER: MetricKind =
    MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative };

impl StubCluster {
    pub(super) fn add(
        &mut self,
        name: &str,
        unit: &str,
        kind: MetricKind,
        attributes: &[(&str, &str)],
        points: Vec<Point>,
    ) {
        let tenant = Tenant::default();
        let attributes_of_resource = [("service.name", "cart"), ("host.name", "h")];
        let resource = Arc::new(Resource {
            attributes: attributes_of_resource.into_iter().collect(),
            ..Resource::default()
        });
        let metric = Arc::new(Metric {
            name: name.into(),
            unit: unit.into(),
            description: "what it is".into(),
            kind,
            metadata: Attributes::default(),
        });
        let scope = Arc::new(Scope::default());
        let attributes: Attributes = attributes.iter().copied().collect();
        let id = series_id(&tenant, &resource, &scope, &metric, &attributes);
        let series = Arc::new(Series { id, resource, scope, metric, attributes });
        let rows = points.into_iter().map(|point| MetricRow { series: series.clone(), point }).collect();
        self.rows.add(&tenant, Shard(0), Rows::Metrics(rows));
    }

    pub(super) async fn send(&self, request: Request<Body>) -> (StatusCode, String) {
        let reply = self.serve(prometheus::router(), request).await;
        (reply.status, String::from_utf8(reply.body.to_vec()).expect("text"))
    }

    pub(super) async fn get(&self, path_and_query: &str) -> (StatusCode, String) {
        let uri = format!("/api/v1/{path_and_query}");
        self.send(Request::get(uri).body(Body::empty()).expect("a request")).await
    }

    /// Asserts that a GET request succeeds and returns the response's `data` field as JSON text.
    pub(super) async fn data(&self, path_and_query: &str) -> String {
        let (status, body) = self.get(path_and_query).await;
        assert_eq!(status, StatusCode::OK, "{path_and_query}: {body}");
        let data =
            body.strip_prefix(r#"{"status":"success","data":"#).and_then(|rest| rest.strip_suffix('}'));
        data.unwrap_or_else(|| panic!("{path_and_query}: {body}")).to_owned()
    }
}

/// A point at `seconds` after [`START`].
pub(super) fn point(seconds: u64, value: PointValue) -> Point {
    Point {
        time_unix_nano: (START + seconds) * 1_000_000_000,
        start_time_unix_nano: START * 1_000_000_000,
        flags: 0,
        value,
        exemplars: Vec::new(),
    }
}
