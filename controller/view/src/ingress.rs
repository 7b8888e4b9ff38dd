//! Selects the Ingresses that Skiff's built-in ingress controller serves, by their IngressClass.

use crate::view::View;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use skiff_objects::ingress::{CONTROLLER, DEFAULT, class_of};
use skiff_objects::object::Key;
use std::sync::Arc;

impl View {
    /// Whether the nodes serve an Ingress. One without a class predates the default class and belongs to it.
    pub fn is_served(&self, ingress: &Ingress) -> bool {
        let is_builtin = |class: &Arc<IngressClass>| {
            class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER)
        };
        let is_default = |class: &Arc<IngressClass>| {
            class
                .metadata
                .annotations
                .as_ref()
                .and_then(|annotations| annotations.get(DEFAULT))
                .is_some_and(|value| value == "true")
        };
        match class_of(ingress) {
            _ if self.disabled.ingress => false,
            Some(name) => self.ingress_classes.get(&Key::new("", name)).is_some_and(is_builtin),
            None => self.ingress_classes.values().any(|class| is_default(class) && is_builtin(class)),
        }
    }

    /// The Ingresses that the nodes serve.
    pub fn served_ingresses(&self) -> impl Iterator<Item = (&Key, &Arc<Ingress>)> {
        self.ingresses.iter().filter(|(_, ingress)| self.is_served(ingress))
    }
}
