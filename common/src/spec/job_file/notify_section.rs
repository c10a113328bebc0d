//! Parses the monitoring options of a job file: `stall_after`, `max_outage` and `[notify]`.

use std::collections::BTreeSet;

use super::{ConfigNode, ConfigValue, Fields, JobFileParser, accepted_keys};
use crate::spec::job::{JobSpec, NotifyEvent, NotifyOptions, WebhookUrl};

impl JobFileParser {
    pub(super) fn read_monitoring(&mut self, root: &Fields<'_>, spec: &mut JobSpec) {
        if let Some(ms) = self.read_duration(root, "stall_after") {
            spec.stall_after_ms = ms;
        }
        if let Some(ms) = self.read_duration(root, "max_outage") {
            spec.max_outage_ms = ms;
        }
        spec.notify = root.get("notify").and_then(|node| self.read_notify(node));
    }

    fn read_notify(&mut self, node: &ConfigNode) -> Option<Box<NotifyOptions>> {
        let fields = self.read_fields(node, "notify", &accepted_keys::NOTIFY);
        let events = match fields.get("events") {
            Some(node) => self.read_events(node),
            None => NotifyEvent::ALL.iter().map(|(_, event)| *event).collect(),
        };
        let url = WebhookUrl::new(self.read_string(&fields, "notify.url", true)?);
        Some(Box::new(NotifyOptions { url, events }))
    }

    fn read_events(&mut self, node: &ConfigNode) -> BTreeSet<NotifyEvent> {
        let ConfigValue::List(items) = &node.value else {
            self.wrong_type(node, "notify.events", "a list of strings");
            return BTreeSet::new();
        };
        let read = |item| {
            let field = Fields::from([("events", item)]);
            self.read_choice(&field, "notify.events", &NotifyEvent::ALL)
        };
        items.iter().filter_map(read).collect()
    }
}
