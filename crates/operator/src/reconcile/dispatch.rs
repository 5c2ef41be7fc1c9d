//! Watches resources, Secrets and the supervisor's databases, and passes each change to the worker for its name.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use api::DatabaseName;
use futures::StreamExt;
use k8s_openapi::api::core::v1::Secret;
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use prometheus_client::metrics::counter::Counter;
use serde::de::DeserializeOwned;
use supervisor::service::{Service, Turns};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::deletions::Deletions;
use super::report::Events;
use super::secret::{self, Secrets};
use super::worker::{self, View};
use crate::lease::Checkpoint;
use crate::resource::Database;

/// How often to check the supervisor's databases for changes. This sends no request.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to collect the events of watches.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// How many databases to work on at a time. Creations that wait for pods hold up no other changes.
const MAX_CREATIONS: usize = 8;
const MAX_CHANGES: usize = 16;
/// How many statuses and Secrets to write at a time.
const MAX_REPORTS: usize = 4;

pub struct Reconciler {
    pub service: Service,
    pub cache: Store<Database>,
    pub errors: Counter,
    pub(super) resources: Api<Database>,
    pub(super) secrets: Secrets,
    pub(super) events: Events,
    pub(super) deletions: Deletions,
    pub(super) turns: Turns,
    pub(super) creations: Semaphore,
    pub(super) changes: Semaphore,
    pub(super) reports: Semaphore,
}

impl Reconciler {
    /// Starts the work in the client's namespace. `authority` is the certificate with which clients verify the gateways.
    pub fn start(
        client: Client,
        service: Service,
        checkpoint: Checkpoint,
        authority: String,
    ) -> Arc<Reconciler> {
        let (cache, writer) = reflector::store();
        let resources = Api::default_namespaced(client.clone());
        let reconciler = Arc::new(Reconciler {
            service,
            cache,
            errors: Counter::default(),
            secrets: Secrets {
                api: Api::default_namespaced(client.clone()),
                authority,
            },
            events: Events(client),
            deletions: Deletions::new(resources.clone(), checkpoint),
            resources,
            turns: Turns::default(),
            creations: Semaphore::new(MAX_CREATIONS),
            changes: Semaphore::new(MAX_CHANGES),
            reports: Semaphore::new(MAX_REPORTS),
        });
        tokio::spawn(Arc::clone(&reconciler).run(writer));
        reconciler
    }

    async fn run(self: Arc<Self>, resources: Writer<Database>) {
        let (changed, secrets) = (Notify::new(), Writer::default());
        let cached_secrets = secrets.as_reader();
        let selector = watcher::Config::default().labels(&secret::LABEL.join("="));
        tokio::join!(
            follow(
                self.resources.clone(),
                watcher::Config::default(),
                resources,
                |event| {
                    if let watcher::Event::Delete(resource) = event {
                        self.deletions.note(resource);
                    }
                    changed.notify_one();
                }
            ),
            follow(self.secrets.api.clone(), selector, secrets, |_| changed
                .notify_one()),
            self.deletions.keep_checkpointing(&self.service),
            self.dispatch(&cached_secrets, &changed),
        );
    }

    async fn dispatch(self: &Arc<Self>, secrets: &Store<Secret>, changed: &Notify) {
        // The caches' writers live forever, and each worker reports it if the nodes do not answer.
        let _ = tokio::join!(
            self.cache.wait_until_ready(),
            secrets.wait_until_ready(),
            self.service.load()
        );
        let mut workers = BTreeMap::<DatabaseName, watch::Sender<View>>::new();
        loop {
            let views = self.views(secrets);
            workers.retain(|name, _| views.contains_key(name));
            for (name, view) in views {
                match workers.get(&name) {
                    Some(worker) if *worker.borrow() == view => {}
                    Some(worker) => drop(worker.send_replace(view)),
                    None => {
                        let (sender, views) = watch::channel(view);
                        tokio::spawn(worker::run(Arc::clone(self), name.clone(), views));
                        workers.insert(name, sender);
                    }
                }
            }
            let _ = timeout(POLL_INTERVAL, changed.notified()).await;
            sleep(BATCH_INTERVAL).await;
        }
    }

    fn views(&self, secrets: &Store<Secret>) -> BTreeMap<DatabaseName, View> {
        let mut views = BTreeMap::<DatabaseName, View>::new();
        for resource in self.cache.state() {
            // The definition refuses other names.
            if let Ok(name) = resource.name_any().parse() {
                views.entry(name).or_default().resource = Some(resource);
            }
        }
        for database in self.service.summaries() {
            let view = views.entry(database.record.name.clone()).or_default();
            view.lifecycle = self
                .service
                .lifecycle(&database.record.name, database.record.volume);
            view.lifecycle
                .operation
                .iter_mut()
                .for_each(|operation| operation.progress = None);
            view.database = Some(database);
        }
        for secret in secrets.state() {
            if let Some(view) = secret::database_of(&secret).and_then(|name| views.get_mut(&name)) {
                view.secret_version = secret.resource_version();
            }
        }
        views
    }
}

/// Fills a cache forever. It keeps its content while the API server is unreachable.
async fn follow<K>(
    api: Api<K>,
    config: watcher::Config,
    cache: Writer<K>,
    notify: impl Fn(&watcher::Event<K>),
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    let mut events = watcher(api, config)
        .default_backoff()
        .modify(|object| object.meta_mut().managed_fields = None)
        .reflect(cache)
        .boxed();
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => notify(&event),
            Err(error) => tracing::warn!("cannot watch the {}: {error}", K::plural(&())),
        }
    }
}
