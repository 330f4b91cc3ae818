"""Server-side apply with several field managers: field ownership and conflicts."""

import contextlib
import unittest

from common import IMAGE, Namespaced, config_map, deployment
from kubernetes import client

MERGE = "application/merge-patch+json"


class Apply(Namespaced):
    """Each test uses a separate object, named after the test."""

    def setUp(self):
        self.maps = self.dynamic.resources.get(api_version="v1", kind="ConfigMap")
        self.deployments = self.dynamic.resources.get(api_version="apps/v1", kind="Deployment")
        self.name = self._testMethodName.replace("_", "-")

    def apply(self, manager, force=False, api=None, body=None, **data):
        api = api or self.maps
        body = body or config_map(self.name, **data)
        return api.server_side_apply(body=body, name=self.name, namespace=self.namespace, field_manager=manager,
                                     **({"force_conflicts": True} if force else {})).to_dict()

    def conflicts(self, manager, **kwargs):
        """Asserts that an apply conflicts and returns the causes as (message, field)."""
        status = self.refused(409, "Conflict", self.apply, manager, **kwargs)
        causes = status["details"]["causes"]
        self.assertEqual({one["reason"] for one in causes}, {"FieldManagerConflict"})
        self.message = status["message"]
        return sorted((one["message"], one["field"]) for one in causes)

    def entry(self, body, manager, operation="Apply", subresource=None):
        found = [one for one in body["metadata"]["managedFields"]
                 if (one["manager"], one["operation"], one.get("subresource")) == (manager, operation, subresource)]
        self.assertLessEqual(len(found), 1)
        return found[0] if found else None

    def fields(self, body, manager, **kwargs):
        entry = self.entry(body, manager, **kwargs)
        return entry and entry["fieldsV1"]

    def get(self, api=None):
        return (api or self.maps).get(name=self.name, namespace=self.namespace).to_dict()

    def release(self):
        """Removes the finalizers that a test added."""
        with contextlib.suppress(client.ApiException):
            self.maps.patch(name=self.name, namespace=self.namespace, content_type=MERGE,
                            body={"metadata": {"finalizers": None}})

    def test_applier_owns_its_fields(self):
        created = self.apply("one", a="1", b="2")
        self.assertEqual(self.fields(created, "one"), {"f:data": {"f:a": {}, "f:b": {}}})
        entry = self.entry(created, "one")
        self.assertEqual((entry["apiVersion"], entry["fieldsType"]), ("v1", "FieldsV1"))
        self.assertTrue(entry["time"])

    def test_repeated_apply_is_a_no_op(self):
        created = self.apply("one", a="1")
        self.assertEqual(self.apply("one", a="1"), created)

    def test_another_value_is_a_conflict(self):
        self.apply("one", a="1")
        self.assertEqual(self.conflicts("two", a="2"), [('conflict with "one"', ".data.a")])
        self.assertEqual(self.message, 'Apply failed with 1 conflict: conflict with "one": .data.a')
        self.assertEqual(self.get()["data"], {"a": "1"})

    def test_every_conflict_is_named(self):
        self.apply("one", a="1", b="1")
        self.assertEqual(self.conflicts("two", a="2", b="2"),
                         [('conflict with "one"', ".data.a"), ('conflict with "one"', ".data.b")])
        self.assertEqual(self.message, 'Apply failed with 2 conflicts: conflicts with "one":\n- .data.a\n- .data.b')

    def test_the_same_value_is_shared(self):
        self.apply("one", a="1")
        both = self.apply("two", a="1")
        for manager in ("one", "two"):
            self.assertEqual(self.fields(both, manager), {"f:data": {"f:a": {}}})
        self.assertEqual(self.conflicts("three", a="3"),
                         [('conflict with "one"', ".data.a"), ('conflict with "two"', ".data.a")])

    def test_force_takes_ownership(self):
        self.apply("one", a="1", b="1")
        taken = self.apply("two", force=True, a="2")
        self.assertEqual(taken["data"], {"a": "2", "b": "1"})
        self.assertEqual(self.fields(taken, "one"), {"f:data": {"f:b": {}}})
        self.assertEqual(self.fields(taken, "two"), {"f:data": {"f:a": {}}})

    def test_manager_without_fields_is_removed(self):
        self.apply("one", a="1")
        taken = self.apply("two", force=True, a="2")
        self.assertIsNone(self.entry(taken, "one"))

    def test_omitted_fields_are_removed(self):
        self.apply("one", a="1", b="1")
        self.assertEqual(self.apply("one", a="1")["data"], {"a": "1"})

    def test_omitted_shared_fields_are_kept(self):
        self.apply("one", a="1", b="1")
        self.apply("two", b="1")
        left = self.apply("one", a="1")
        self.assertEqual(left["data"], {"a": "1", "b": "1"})
        self.assertEqual(self.fields(left, "one"), {"f:data": {"f:a": {}}})

    def test_ownership_is_handed_over(self):
        self.apply("one", a="1")
        self.apply("two", a="1")
        self.apply("one", body={"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": self.name}})
        alone = self.apply("two", a="2")  # no conflict: "one" gave up the field
        self.assertEqual(alone["data"], {"a": "2"})

    def test_update_operations_own_fields(self):
        self.maps.create(body=config_map(self.name, a="1"), namespace=self.namespace, field_manager="creator")
        self.assertEqual(self.conflicts("one", a="2"), [('conflict with "creator" using v1', ".data.a")])
        created = self.get()
        self.assertEqual(self.fields(created, "creator", operation="Update"), {"f:data": {".": {}, "f:a": {}}})

    def test_update_takes_over_changed_fields(self):
        self.apply("one", a="1", b="1")
        self.maps.patch(name=self.name, namespace=self.namespace, body={"data": {"a": "9"}}, content_type=MERGE,
                        field_manager="editor")
        changed = self.get()
        self.assertEqual(self.fields(changed, "one"), {"f:data": {"f:b": {}}})
        self.assertEqual(self.fields(changed, "editor", operation="Update"), {"f:data": {"f:a": {}}})

    def test_lists_merge_by_key(self):
        body = deployment(self.name, replicas=0)
        self.apply("one", api=self.deployments, body=body)
        other = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": self.name}, "spec": {"template": {
            "spec": {"containers": [{"name": "sidecar", "image": IMAGE}]}}}}
        both = self.apply("two", api=self.deployments, body=other)
        names = [one["name"] for one in both["spec"]["template"]["spec"]["containers"]]
        self.assertEqual(names, ["c", "sidecar"])
        owned = self.fields(both, "two")
        self.assertEqual(owned, {"f:spec": {"f:template": {"f:spec": {"f:containers": {
            'k:{"name":"sidecar"}': {".": {}, "f:image": {}, "f:name": {}}}}}}})
        again = self.apply("one", api=self.deployments, body=body)
        self.assertEqual(len(again["spec"]["template"]["spec"]["containers"]), 2)
        other["spec"]["template"]["spec"]["containers"] = [{"name": "c", "image": "other:1"}]
        field = '.spec.template.spec.containers[name="c"].image'
        self.assertEqual(self.conflicts("two", api=self.deployments, body=other), [('conflict with "one"', field)])

    def test_ports_merge_by_port_and_protocol(self):
        def with_ports(*ports):
            body = deployment(self.name, replicas=0)
            body["spec"]["template"]["spec"]["containers"][0]["ports"] = list(ports)
            return body

        one, two = {"containerPort": 80}, {"containerPort": 80, "protocol": "UDP"}
        self.apply("one", api=self.deployments, body=with_ports(one, two))
        created = self.get(self.deployments)
        container = self.fields(created, "one")["f:spec"]["f:template"]["f:spec"]["f:containers"]['k:{"name":"c"}']
        self.assertEqual(sorted(container["f:ports"]), ['k:{"containerPort":80,"protocol":"TCP"}',
                                                        'k:{"containerPort":80,"protocol":"UDP"}'])

    def test_sets_merge_by_value(self):
        def with_finalizers(*values):
            body = config_map(self.name)
            del body["data"]  # An empty map is owned but not stored, so the next manager would conflict.
            body["metadata"]["finalizers"] = list(values)
            return body

        self.addCleanup(self.release)
        self.apply("one", body=with_finalizers("example.com/a"))
        both = self.apply("two", body=with_finalizers("example.com/b"))
        self.assertEqual(both["metadata"]["finalizers"], ["example.com/a", "example.com/b"])
        left = self.apply("one", body=config_map(self.name))
        self.assertEqual(left["metadata"]["finalizers"], ["example.com/b"])

    def test_atomic_maps_are_replaced_whole(self):
        services = self.dynamic.resources.get(api_version="v1", kind="Service")

        def service(**selector):
            spec = {"selector": selector, "ports": [{"port": 80}]}
            return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": self.name}, "spec": spec}

        self.apply("one", api=services, body=service(app="a"))
        self.assertEqual(self.conflicts("two", api=services, body=service(app="a", tier="b")),
                         [('conflict with "one"', ".spec.selector")])
        taken = self.apply("two", api=services, body=service(tier="b"), force=True)
        self.assertEqual(taken["spec"]["selector"], {"tier": "b"})

    def test_scale_subresource_tracks_ownership(self):
        self.apply("one", api=self.deployments, body=deployment(self.name, replicas=0))
        scale = {"spec": {"replicas": 1}}
        client.AppsV1Api().patch_namespaced_deployment_scale(self.name, self.namespace, scale, field_manager="scaler")
        scaled = self.get(self.deployments)
        owned = self.fields(scaled, "scaler", operation="Update", subresource="scale")
        self.assertEqual(owned, {"f:spec": {"f:replicas": {}}})
        conflict = ('conflict with "scaler" with subresource "scale" using apps/v1', ".spec.replicas")
        body = deployment(self.name, replicas=0)
        self.assertEqual(self.conflicts("one", api=self.deployments, body=body), [conflict])
        body = deployment(self.name)
        del body["spec"]["replicas"]
        self.assertEqual(self.apply("one", api=self.deployments, body=body)["spec"]["replicas"], 1)

    def test_status_is_applied_separately(self):
        services = self.dynamic.resources.get(api_version="v1", kind="Service")  # no controller writes its status
        condition = {"type": "Tested", "status": "True", "reason": "Tested", "message": "",
                     "lastTransitionTime": "2026-01-01T00:00:00Z"}
        head = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": self.name}}
        status = {"conditions": [condition]}
        self.apply("one", api=services, body={**head, "spec": {"ports": [{"port": 80}]}})
        self.apply("two", api=services.status, body={**head, "spec": {"ports": [{"port": 81}]}, "status": status})
        stored = self.get(services)
        self.assertEqual((stored["status"]["conditions"], stored["spec"]["ports"][0]["port"]), ([condition], 80))
        self.assertEqual(list(self.fields(stored, "two", subresource="status")), ["f:status"])
        self.assertNotIn("f:status", self.fields(stored, "one"))

    def test_invalid_apply_is_rejected(self):
        self.refused(422, "Invalid", self.apply, "x" * 129, a="1")
        body = config_map(self.name, a="1")
        body["metadata"]["managedFields"] = []
        self.refused(400, "BadRequest", self.apply, "one", body=body)
        body = {**config_map(self.name), "datum": {}}
        with self.assertRaises(client.ApiException):
            self.apply("one", body=body)

    def test_managers_need_a_name(self):
        path = f"/api/v1/namespaces/{self.namespace}/configmaps/{self.name}"
        status = self.refused(422, "Invalid", self.dynamic.request, "PATCH", path, body=config_map(self.name),
                              content_type="application/apply-patch+yaml")
        self.assertIn("fieldManager", status["message"])

    def test_clearing_managed_fields(self):
        self.apply("one", a="1")
        body = {"metadata": {"managedFields": [{}]}}
        self.maps.patch(name=self.name, namespace=self.namespace, body=body, content_type=MERGE, field_manager="x")
        self.assertFalse(self.get()["metadata"].get("managedFields"))
        # Fields without a manager are attributed to "before-first-apply".
        self.assertEqual(self.conflicts("two", a="2"), [('conflict with "before-first-apply" using v1', ".data.a")])


if __name__ == "__main__":
    unittest.main()
