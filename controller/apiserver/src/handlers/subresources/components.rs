//! The deprecated `componentstatuses` resource. Its only component is the store.

use crate::components::call::Call;
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use skiff_api::status::Status;
use skiff_json::{Value, json};

const STORE: &str = "store";

fn store(state: &State) -> Value {
    let (healthy, message) = match state.store.store().leadership().borrow().leader {
        Some(_) => ("True", "ok"),
        None => ("False", "the store has no leader"),
    };
    json!({
        "metadata": {"name": STORE},
        "conditions": [{"type": "Healthy", "status": healthy, "message": message}],
    })
}

pub fn handle(state: &State, call: &Call) -> Result<Reply, Status> {
    let mut value = json!({"kind": "ComponentStatusList", "apiVersion": "v1", "metadata": {}, "items": [store(state)]});
    if call.info.verb == "get" {
        if call.name() != STORE {
            return Err(call.not_found());
        }
        value = json!({"kind": "ComponentStatus", "apiVersion": "v1"});
        if let (Value::Object(object), Value::Object(fields)) = (&mut value, store(state)) {
            object.extend(fields);
        }
    }
    Ok(Reply::Value { code: 200, value })
}
