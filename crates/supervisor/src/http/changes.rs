//! The requests that change which databases exist, and their policies and settings.

use api::{
    Access, Adopt, Branch, Change, Create, Database, DatabaseName, LifecycleChange, Locale, Operation,
    Problem, StartOperation,
};
use async_trait::async_trait;

use crate::service::Service;

/// On a machine, the service carries these out directly. On Kubernetes, each is first written to the database's resource.
#[async_trait]
pub trait Changes: Send + Sync {
    async fn create(&self, request: Create) -> Result<Access, Problem>;
    async fn adopt(&self, request: Adopt) -> Result<Access, Problem>;
    async fn branch(&self, original: &DatabaseName, request: Branch) -> Result<Access, Problem>;
    async fn change(&self, name: &DatabaseName, change: Change) -> Result<Database, Problem>;
    async fn start(&self, name: &DatabaseName) -> Result<Database, Problem>;
    async fn stop(&self, name: &DatabaseName) -> Result<Database, Problem>;
    async fn delete(&self, name: &DatabaseName) -> Result<(), Problem>;

    #[doc(hidden)]
    async fn create_with_locale(&self, request: Create, locale: Locale) -> Result<Access, Problem> {
        match locale.is_default() {
            true => self.create(request).await,
            false => Err(Problem::invalid("this supervisor has only the default locale")),
        }
    }

    #[doc(hidden)]
    async fn start_operation(
        &self,
        service: &Service,
        name: &DatabaseName,
        request: StartOperation,
    ) -> Result<Operation, Problem> {
        service.start_operation(name, request).await
    }

    #[doc(hidden)]
    async fn change_lifecycle(
        &self,
        service: &Service,
        name: &DatabaseName,
        change: LifecycleChange,
    ) -> Result<Database, Problem> {
        service.change_lifecycle(name, change).await
    }
}

#[async_trait]
impl Changes for Service {
    async fn create(&self, request: Create) -> Result<Access, Problem> {
        Service::create(self, request).await
    }

    async fn create_with_locale(&self, request: Create, locale: Locale) -> Result<Access, Problem> {
        Service::create_with_locale(self, Default::default(), request, locale).await
    }

    async fn adopt(&self, request: Adopt) -> Result<Access, Problem> {
        Service::adopt(self, request).await
    }

    async fn branch(&self, original: &DatabaseName, request: Branch) -> Result<Access, Problem> {
        Service::branch(self, original, request).await
    }

    async fn change(&self, name: &DatabaseName, change: Change) -> Result<Database, Problem> {
        Service::change(self, name, change).await
    }

    async fn start(&self, name: &DatabaseName) -> Result<Database, Problem> {
        Service::start(self, name).await
    }

    async fn stop(&self, name: &DatabaseName) -> Result<Database, Problem> {
        Service::stop(self, name).await
    }

    async fn delete(&self, name: &DatabaseName) -> Result<(), Problem> {
        Service::delete(self, name).await
    }
}
