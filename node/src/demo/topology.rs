//! The shop's endpoints and the calls between them.

use Step::{AcquireConnection, Call, Parallel, Query, Repeat};

/// An HTTP handler.
pub(super) struct Endpoint {
    pub service: &'static str,
    /// The method and the route.
    pub name: &'static str,
    /// Median time spent outside of `steps`.
    pub work_ms: f64,
    /// The handler fails at the first step that fails.
    pub steps: &'static [Step],
    /// Logged on success. `{id}` stands for the id of the product, cart or order.
    pub message: &'static str,
}

pub(super) enum Step {
    Call(&'static Endpoint),
    Query {
        system: &'static str,
        name: &'static str,
        text: &'static str,
        median_ms: f64,
    },
    /// Takes a connection from the service's pool, which is exhausted during the incident.
    AcquireConnection,
    Parallel(&'static [Step]),
    Repeat(u32, &'static Step),
}

/// The endpoints that users call. A repeated one is called more often.
pub(super) const USER_REQUESTS: [&Endpoint; 8] =
    [&HOME, &HOME, &PRODUCT_PAGE, &PRODUCT_PAGE, &PRODUCT_PAGE, &ADD_TO_CART, &CHECKOUT, &CHECKOUT];

const fn sql(name: &'static str, text: &'static str, median_ms: f64) -> Step {
    Query { system: "postgresql", name, text, median_ms }
}

const fn redis(name: &'static str, text: &'static str) -> Step {
    Query { system: "redis", name, text, median_ms: 0.6 }
}

const HOME: Endpoint = Endpoint {
    service: "frontend",
    name: "GET /",
    work_ms: 8.0,
    steps: &[Parallel(&[Call(&LIST_PRODUCTS), Call(&GET_CART)])],
    message: "rendered the home page",
};

const PRODUCT_PAGE: Endpoint = Endpoint {
    service: "frontend",
    name: "GET /products/{id}",
    work_ms: 6.0,
    steps: &[Parallel(&[Call(&GET_PRODUCT), Call(&GET_STOCK)])],
    message: "rendered the page of product {id}",
};

const ADD_TO_CART: Endpoint = Endpoint {
    service: "frontend",
    name: "POST /cart",
    work_ms: 3.0,
    steps: &[Call(&GET_PRODUCT), Call(&ADD_ITEM)],
    message: "redirected to cart {id}",
};

const CHECKOUT: Endpoint = Endpoint {
    service: "frontend",
    name: "POST /checkout",
    work_ms: 7.0,
    steps: &[Call(&PLACE_ORDER)],
    message: "confirmed order {id}",
};

/// Has an N+1 query.
const LIST_PRODUCTS: Endpoint = Endpoint {
    service: "catalog",
    name: "GET /products",
    work_ms: 4.0,
    steps: &[
        sql("SELECT products", "SELECT id, name FROM products WHERE featured LIMIT $1", 5.0),
        Repeat(6, &sql("SELECT prices", "SELECT amount FROM prices WHERE product_id = $1", 1.5)),
    ],
    message: "listed 6 featured products",
};

const GET_PRODUCT: Endpoint = Endpoint {
    service: "catalog",
    name: "GET /products/{id}",
    work_ms: 2.0,
    steps: &[sql("SELECT products", "SELECT * FROM products WHERE id = $1", 3.0)],
    message: "loaded product {id}",
};

const GET_CART: Endpoint = Endpoint {
    service: "cart",
    name: "GET /carts/{id}",
    work_ms: 1.0,
    steps: &[redis("HGETALL", "HGETALL cart:?")],
    message: "loaded cart {id}",
};

const ADD_ITEM: Endpoint = Endpoint {
    service: "cart",
    name: "POST /carts/{id}/items",
    work_ms: 1.5,
    steps: &[redis("HINCRBY", "HINCRBY cart:? ? ?")],
    message: "added an item to cart {id}",
};

const GET_STOCK: Endpoint = Endpoint {
    service: "inventory",
    name: "GET /stock/{id}",
    work_ms: 1.5,
    steps: &[sql("SELECT stock", "SELECT quantity FROM stock WHERE product_id = $1", 2.0)],
    message: "product {id} is in stock",
};

const RESERVE_STOCK: Endpoint = Endpoint {
    service: "inventory",
    name: "POST /reservations",
    work_ms: 3.0,
    steps: &[sql("UPDATE stock", "UPDATE stock SET reserved = reserved + $1 WHERE product_id = $2", 7.0)],
    message: "reserved stock for order {id}",
};

const PLACE_ORDER: Endpoint = Endpoint {
    service: "checkout",
    name: "POST /orders",
    work_ms: 9.0,
    steps: &[
        Call(&GET_CART),
        Parallel(&[Call(&RESERVE_STOCK), Call(&QUOTE)]),
        Call(&CHARGE),
        sql("INSERT orders", "INSERT INTO orders (id, user_id, total) VALUES ($1, $2, $3)", 6.0),
    ],
    message: "placed order {id}",
};

const QUOTE: Endpoint = Endpoint {
    service: "shipping",
    name: "POST /quotes",
    work_ms: 18.0,
    steps: &[],
    message: "quoted standard shipping for order {id}",
};

const CHARGE: Endpoint = Endpoint {
    service: "payment",
    name: "POST /charges",
    work_ms: 45.0,
    steps: &[
        AcquireConnection,
        sql("INSERT charges", "INSERT INTO charges (order_id, amount) VALUES ($1, $2)", 8.0),
    ],
    message: "charged the card for order {id}",
};
