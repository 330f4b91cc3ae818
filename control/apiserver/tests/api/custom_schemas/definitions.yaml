# Each case changes a valid definition: `spec` or `root` is its schema, `version` is merged into its version, and `patch`
# into the whole. With `update`, the definition is created first and that patch is applied to it.
- {name: names, patch: {spec: {group: nodot, scope: Odd, names: {plural: A, singular: 1a, kind: a_b, listKind: a_b, shortNames: [''], categories: [A]}}}}
- {name: empty, patch: {spec: {group: null, scope: null, names: null, versions: null}}}
- {name: unapproved, patch: {metadata: {name: things.a.k8s.io}, spec: {group: a.k8s.io}}}
- {name: misapproved, patch: {metadata: {name: things.a.k8s.io, annotations: {api-approved.kubernetes.io: sure}}, spec: {group: a.k8s.io}}}
- {name: preserve, spec: {type: string, default: a}, patch: {spec: {preserveUnknownFields: true}}}
- {name: noschema, version: {schema: null, name: V1, storage: false}}
- {name: twice, patch: {spec: {versions: [{name: v1, storage: true}, {name: v1, storage: true, schema: {openAPIV3Schema: {}}}]}}}
- {name: deprecation, version: {deprecationWarning: a}}
- {name: deprecation-text, version: {deprecated: true, deprecationWarning: "a\tb"}}
- name: columns
  version:
    additionalPrinterColumns: [{}, {name: a, type: odd, format: odd, jsonPath: spec}, {name: b, type: date, jsonPath: '.a[?('}]
    subresources: {scale: {specReplicasPath: .status.a, statusReplicasPath: a, labelSelectorPath: .metadata.a}}
- {name: scale, version: {subresources: {scale: {}}}}
- name: selectable
  spec: {type: object, properties: {a: {type: string}, o: {type: object}}}
  version: {selectableFields: [{jsonPath: ''}, {jsonPath: .spec.a}, {jsonPath: .spec.a}, {jsonPath: .spec.o}, {jsonPath: .spec.z}, {jsonPath: ".spec['a']"}, {jsonPath: spec}, {jsonPath: .metadata.name}]}
- {name: webhook, patch: {spec: {conversion: {strategy: Webhook}}}}
- {name: webhook-url, patch: {spec: {conversion: {strategy: Webhook, webhook: {clientConfig: {url: 'http://a.invalid/?b'}, conversionReviewVersions: [v9, v9]}}}}}
- {name: webhook-service, patch: {spec: {conversion: {strategy: Webhook, webhook: {clientConfig: {service: {name: a, namespace: b}, caBundle: Cg==}, conversionReviewVersions: [v1]}}}}}
- {name: webhook-unused, patch: {spec: {conversion: {strategy: Odd, webhook: {clientConfig: {}, conversionReviewVersions: [v1]}}}}}
- {name: root-type, root: {type: array, nullable: true, additionalProperties: true}, version: {subresources: {status: {}}}}
- {name: root-status, root: {type: object, minProperties: 1}, version: {subresources: {status: {}}}}
- name: root-metadata
  root:
    type: object
    properties: {kind: {type: integer}, apiVersion: {type: string, default: a}, metadata: {type: object, properties: {labels: {type: object}}}}
- {name: root-described, root: {type: object, properties: {metadata: {type: object, description: a}}}}
- name: structure
  spec:
    properties:
      a: {type: array}
      b: {type: array, items: {}}
      c: {type: string, x-kubernetes-embedded-resource: true, additionalProperties: {}}
      d: {x-kubernetes-int-or-string: true, x-kubernetes-preserve-unknown-fields: true}
      e: {type: string, pattern: '(?=a)'}
      f: {type: string, pattern: '[a'}
      g: {type: string, pattern: 'a**'}
      h: {type: string, pattern: '(a'}
      i: {type: string, pattern: '\1'}
- name: nested
  spec:
    type: object
    properties: {a: {type: string}}
    anyOf: [{type: object, description: a, title: a, default: {}, nullable: true, additionalProperties: true}]
    allOf: [{properties: {z: {}, metadata: {}}, items: {}}, {x-kubernetes-validations: [{rule: 'true'}], x-kubernetes-map-type: atomic}]
    not: {x-kubernetes-preserve-unknown-fields: true, x-kubernetes-list-type: set, additionalProperties: {}}
- {name: incomplete, root: {type: object, properties: {a: {type: object}}, anyOf: [{properties: {z: {}, a: {properties: {b: {}}}}, items: {}}]}}
- name: keywords
  spec:
    type: object
    properties:
      a: {type: 'null', id: a, $ref: a, $schema: a}
      b: {type: array, items: [{type: string}], uniqueItems: true, additionalItems: true}
      c: {type: object, patternProperties: {a: {}}, definitions: {a: {}}, dependencies: {a: [b]}}
      d: {type: object, properties: {a: {type: string}}, additionalProperties: false, x-kubernetes-preserve-unknown-fields: false}
- {name: dollar-schema, spec: {type: object, $schema: a}}
- name: list-types
  spec:
    type: object
    properties:
      a: {type: string, x-kubernetes-list-type: odd, x-kubernetes-map-type: odd, x-kubernetes-list-map-keys: [a]}
      b: {type: array, x-kubernetes-list-type: set, items: {type: object, nullable: true}}
      c: {type: array, x-kubernetes-list-type: map, items: {type: string}}
      d:
        type: array
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [a, a, z]
        items: {type: object, properties: {a: {type: object, nullable: true}}}
      e: {type: array, x-kubernetes-list-type: set, items: {type: array, x-kubernetes-list-type: set, items: {type: string}}}
- name: defaults
  spec:
    type: object
    properties:
      a: {type: string, default: 1}
      b: {type: object, default: {z: 1, c: 0}, required: [d], properties: {c: {type: integer, minimum: 1}, d: {type: string}}}
      c: {type: string, default: a, x-kubernetes-validations: [{rule: self == 'b'}]}
      d: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true, default: {kind: A}}
      e: {type: object, x-kubernetes-embedded-resource: true, properties: {kind: {type: string, default: a_b}}}
      f: {type: string, default: a, x-kubernetes-validations: [{rule: self != oldSelf}]}
      g: {type: string, default: a, not: {enum: [a]}}
- name: rule-fields
  spec:
    type: object
    x-kubernetes-validations:
      - {rule: ' '}
      - {rule: 'true', message: ' ', messageExpression: ' ', reason: Odd, fieldPath: .z}
      - {rule: 'true', message: "a\nb"}
      - {rule: "true &&\ntrue"}
- name: rule-compilation
  spec:
    type: object
    properties:
      a: {type: integer}
      l: {type: array, maxItems: 2, items: {type: integer, x-kubernetes-validations: [{rule: self == oldSelf}]}}
      free: {x-kubernetes-preserve-unknown-fields: true, x-kubernetes-validations: [{rule: 'true'}]}
    x-kubernetes-validations:
      - {rule: self.z == 1}
      - {rule: self.a}
      - {rule: self.a == 'a'}
      - {rule: 'true', messageExpression: self.a}
      - {rule: 'true', messageExpression: self.z}
      - {rule: 'true', optionalOldSelf: false}
- name: rule-cost
  spec:
    type: array
    items: {type: string}
    x-kubernetes-validations: [{rule: 'self.all(a, self.all(b, a == b))'}, {rule: 'self.all(a, a.size() > 1)'}]
- name: rule-cardinality
  spec: {type: array, items: {type: string, maxLength: 100, x-kubernetes-validations: [{rule: "self.contains('abc')"}]}}
- name: formats
  spec: {type: object, properties: {a: {type: string, format: odd}, b: {type: integer, format: int32}, c: {type: integer, format: uint8}, d: {type: number, format: double}, e: {type: object, format: other}, f: {x-kubernetes-int-or-string: true, format: third}, g: {type: string, format: int64}}}
- name: canonical
  spec: {required: [], type: object, nullable: false, description: '', properties: {z: {type: number, minimum: 1.0, maximum: 1.5, default: 1.0, enum: []}, a: {type: object, properties: {}, default: null, example: {z: 1, a: 2}, x-kubernetes-validations: [{message: m, rule: 'true'}]}}}
  version: {deprecated: false, subresources: {}, additionalPrinterColumns: [{jsonPath: .a, priority: 0, type: string, name: a}]}
  patch: {spec: {preserveUnknownFields: false, names: {shortNames: []}}, status: {storedVersions: [v9]}}
- {name: immutable, update: {spec: {scope: Cluster, names: {kind: Other, plural: others}}}}
- {name: stored, update: {spec: {versions: [{name: v2, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}}
- {name: bundle, update: {spec: {conversion: {strategy: Webhook, webhook: {clientConfig: {service: {name: a, namespace: b}, caBundle: Cg==}, conversionReviewVersions: [v1]}}}}}
