//! A set of routes, each with the path and the method of its handler's `#[utoipa::path]`.
//!
//! Only tests collect the descriptions of the routes, and write them to `docs/openapi.json`. The code that builds them
//! would add a megabyte to the program.

use axum::Router;
use axum::handler::Handler;
use axum::routing::on;
use utoipa::Path;
use utoipa_axum::PathItemExt as _;

use crate::state::App;

#[derive(Default)]
pub(crate) struct RouteSet {
    pub(crate) router: Router<App>,
    #[cfg(test)]
    pub(crate) described: utoipa_axum::router::OpenApiRouter<App>,
}

impl RouteSet {
    /// The route of one handler. `P` is the type that its attribute generates.
    pub(crate) fn of<P: Path, T: 'static>(handler: impl Handler<T, App>) -> Self {
        let mut set = Self::default();
        for method in P::methods() {
            set.router = set
                .router
                .route(&P::path(), on(method.to_method_filter(), handler.clone()));
        }
        set
    }

    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            router: self.router.merge(other.router),
            #[cfg(test)]
            described: self.described.merge(other.described),
        }
    }
}

/// The [`RouteSet`] of these handlers, which must be in scope.
macro_rules! routes {
    ($($handler:ident),+ $(,)?) => {
        $crate::route_set::RouteSet::default()$(.merge($crate::route_set::RouteSet {
            #[cfg(test)]
            described: utoipa_axum::router::OpenApiRouter::new().routes(utoipa_axum::routes!($handler)),
            ..$crate::route_set::RouteSet::of::<pastey::paste!([<__path_ $handler>]), _>($handler)
        }))+
    };
}
pub(crate) use routes;
