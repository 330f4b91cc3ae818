//! The variables and types of validation rules and admission policies.

use std::cell::RefCell;

use corten_cel::{
    AccessCheck, AccessTarget, Authorizer, Bindings, Budget, Decision, Environment, EvalError, Program,
    ResourceAttributes, SchemaType, Type,
};
use serde_json::{Value, json};

fn environment() -> Environment {
    Environment::new()
        .variable("object", &SchemaType::dynamic())
        .variable("request", &SchemaType::admission_request())
        .variable("namespaceObject", &SchemaType::namespace())
        .authorizer()
        .mutation()
}

fn run<'a>(program: &'a Program, bindings: &Bindings<'a>) -> Result<Value, EvalError> {
    program.evaluate(bindings, &mut Budget::default())?.to_json()
}

/// Allows `get`, and records the checks.
#[derive(Default)]
struct Recorder(RefCell<Vec<(Option<String>, AccessTarget)>>);

impl Authorizer for Recorder {
    fn authorize(&self, check: &AccessCheck<'_>) -> Decision {
        let account = check.service_account.map(|(namespace, name)| format!("{namespace}/{name}"));
        self.0.borrow_mut().push((account, check.target.clone()));
        Decision { allowed: check.verb == "get", reason: "recorded".to_owned(), error: None }
    }
}

#[test]
fn programs_can_be_shared_between_threads() {
    fn shared<T: Send + Sync>() {}
    shared::<(Program, Environment, SchemaType, Type)>();
}

#[test]
fn an_unbound_optional_variable_is_empty() {
    let schema = SchemaType::from_schema(&json!({"type": "integer"}), false).unwrap();
    let environment = Environment::new().variable("self", &schema).optional_variable("oldSelf", &schema);
    let program = environment.compile("oldSelf.orValue(0) + self").unwrap();
    let (old, new) = (json!(10), json!(1));
    assert_eq!(run(&program, &Bindings::new().json("self", &new)), Ok(json!(1)));
    assert_eq!(run(&program, &Bindings::new().json("self", &new).json("oldSelf", &old)), Ok(json!(11)));
    assert!(program.uses("oldSelf"));
    assert!(!environment.compile("[1].all(oldSelf, oldSelf > self)").unwrap().uses("oldSelf"));
}

#[test]
fn objects_are_dynamic_and_the_request_is_typed() {
    let source = "[object.spec.replicas + 1, object.spec.none == null ? 1 : 0, size(request.userInfo.groups), \
                  namespaceObject == null ? 1 : 0]";
    let program = environment().compile(source).unwrap();
    let (object, request) = (json!({"spec": {"replicas": 2, "none": null}}), json!({"userInfo": {"groups": ["a"]}}));
    let bindings =
        Bindings::new().json("object", &object).json("request", &request).json("namespaceObject", &Value::Null);
    assert_eq!(run(&program, &bindings), Ok(json!([3, 1, 1, 1])));
    assert_eq!(environment().compile("object.spec").unwrap().output_type(), &Type::Dyn);
    assert!(environment().compile("request.user").unwrap_err().to_string().contains("undefined field 'user'"));
}

#[test]
fn references_are_resolved_and_may_be_recursive() {
    let node = json!({"type": "object", "properties": {"size": {"type": "integer"}, "next": {"$ref": "#/Node"}}});
    let root = json!({"type": "object", "properties": {"spec": {"allOf": [{"$ref": "#/Node"}]}}});
    let schema = SchemaType::from_openapi(&root, &|reference| (reference == "#/Node").then(|| node.clone())).unwrap();
    let environment = Environment::new().variable("object", &schema);
    assert!(environment.compile("object.spec.size > 1 && has(object.spec.next) && object.kind == ''").is_ok());
    let error = environment.compile("object.spec.size > '1'").unwrap_err().to_string();
    assert!(error.contains("found no matching overload for '_>_' applied to '(int, string)'"), "{error}");
}

#[test]
fn lazy_variables_are_evaluated_once_and_only_if_used() {
    let allowed = environment().compile("authorizer.path('/a').check('get').allowed()").unwrap();
    let broken = environment().compile("1 / 0").unwrap();
    let environment = environment().lazy_variable("allowed", &Type::Bool).lazy_variable("broken", &Type::Int);
    let (good, bad) =
        (environment.compile("variables.allowed").unwrap(), environment.compile("variables.broken").unwrap());
    let recorder = Recorder::default();
    let bindings = Bindings::new()
        .authorizer(&recorder, ResourceAttributes::default())
        .lazy_variable("allowed", &allowed)
        .lazy_variable("broken", &broken);
    let mut budget = Budget::new(400_000);
    for _ in 0..2 {
        assert_eq!(good.evaluate(&bindings, &mut budget).unwrap().as_bool(), Some(true));
    }
    assert_eq!((recorder.0.borrow().len(), budget.remaining()), (1, 49_993));
    let message = "composited variable \"broken\" fails to evaluate: division by zero";
    assert_eq!(run(&bad, &bindings), Err(EvalError::Failed(message.to_owned())));
    assert!(environment.compile("variables.other").unwrap_err().to_string().contains("undefined field 'other'"));
}

#[test]
fn the_authorizer_receives_all_attributes() {
    let source = "[authorizer.serviceAccount('ns', 'sa').group('apps').resource('deployments').subresource('scale')\
                  .namespace('n').name('d').fieldSelector('a=b').labelSelector('c').check('get').reason(), \
                  string(authorizer.requestResource.check('delete').allowed())]";
    let program = environment().compile(source).unwrap();
    let recorder = Recorder::default();
    let pods = ResourceAttributes { resource: "pods".into(), ..ResourceAttributes::default() };
    assert_eq!(run(&program, &Bindings::new().authorizer(&recorder, pods.clone())), Ok(json!(["recorded", "false"])));
    let scale = ResourceAttributes {
        group: "apps".into(),
        resource: "deployments".into(),
        subresource: "scale".into(),
        namespace: "n".into(),
        name: "d".into(),
        field_selector: "a=b".into(),
        label_selector: "c".into(),
    };
    let expected = [(Some("ns/sa".to_owned()), AccessTarget::Resource(scale)), (None, AccessTarget::Resource(pods))];
    assert_eq!(*recorder.0.borrow(), expected);

    let three_checks = environment().compile("[1, 2, 3].all(x, authorizer.path('/').check('get').allowed())").unwrap();
    let bindings = Bindings::new().authorizer(&recorder, ResourceAttributes::default());
    assert_eq!(run(&three_checks, &bindings), Err(EvalError::CostLimit));
}

#[test]
fn initializers_become_json() {
    let object = json!({"spec": {"args": ["a"]}});
    let source = "Object{spec: Object.spec{replicas: 2, ?paused: object.spec.?paused, \
                  containers: [Object.spec.containers{args: object.spec.args}]}}";
    let program = environment().compile(source).unwrap();
    assert_eq!(program.output_type(), &Type::apply_configuration());
    let expected = json!({"spec": {"replicas": 2, "containers": [{"args": ["a"]}]}});
    assert_eq!(run(&program, &Bindings::new().json("object", &object)), Ok(expected));

    let source = "[JSONPatch{op: 'add', path: '/' + jsonpatch.escapeKey('a/b~'), value: Object.spec{x: null}}]";
    let program = environment().compile(source).unwrap();
    assert_eq!(program.output_type(), &Type::json_patches());
    assert_eq!(run(&program, &Bindings::new()), Ok(json!([{"op": "add", "path": "/a~1b~0", "value": {"x": null}}])));
}

#[test]
fn misused_initializers_are_rejected() {
    let error = |source: &str| environment().compile(source).unwrap_err().to_string();
    assert!(error("JSONPatch{other: 1}").contains("undefined field 'other'"));
    assert!(error("JSONPatch{op: 1}").contains("expected type of field 'op' is 'string' but provided type is 'int'"));
    assert!(error("Pod{}").contains("undeclared reference to 'Pod'"));
    let misplaced = environment().compile("Object{spec: Object.status{}}").unwrap();
    let message = run(&misplaced, &Bindings::new()).unwrap_err().to_string();
    assert!(message.starts_with(r#"unexpected type name "Object.status", expected "Object.spec""#), "{message}");
}
