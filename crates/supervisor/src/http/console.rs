//! The console's files. `npm run build` in `crates/supervisor/console` writes those in `dist`.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;

/// Path, media type and content.
const FILES: [(&str, &str, &str); 5] = [
    ("/", "text/html", include_str!("../../console/index.html")),
    (
        "/icon.svg",
        "image/svg+xml",
        include_str!("../../console/icon.svg"),
    ),
    (
        "/console.js",
        "text/javascript",
        include_str!("../../console/dist/console.js"),
    ),
    (
        "/console.css",
        "text/css",
        include_str!("../../console/dist/console.css"),
    ),
    (
        "/licenses.txt",
        "text/plain",
        include_str!("../../console/dist/licenses.txt"),
    ),
];

pub fn router() -> Router {
    FILES
        .into_iter()
        .fold(Router::new(), |router, (path, kind, content)| {
            router.route(
                path,
                get(([(CONTENT_TYPE, format!("{kind}; charset=utf-8"))], content)),
            )
        })
}
