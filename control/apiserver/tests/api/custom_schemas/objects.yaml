# Each case is a schema for `spec` (or `root`: the whole schema), the values that are created with it, and the updates
# ([old, new], or [old, new, status]) of objects that were stored before the schema existed.
- name: types
  spec:
    type: object
    properties:
      s: {type: string}
      i: {type: integer}
      i32: {type: integer, format: int32}
      i64: {type: integer, format: int64}
      num: {type: number}
      f: {type: number, format: float}
      b: {type: boolean}
      l: {type: array, items: {type: string}}
      o: {type: object}
      m: {type: object, additionalProperties: {type: integer}}
      any: {type: object, additionalProperties: true}
      none: {type: object, additionalProperties: false}
      ios: {x-kubernetes-int-or-string: true}
      ios2: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}], pattern: '^a'}
      date: {type: string, format: date}
      odd: {type: string, format: odd}
  create:
    - {s: a, i: 1, i32: 2, i64: 3, num: 4, f: 1.5, b: true, l: [a], o: {}, m: {a: 1}, ios: 1, ios2: a, odd: x}
    - {s: 1, i: a, i32: a, i64: true, num: a, f: a, b: 1, l: {}, o: [], m: {a: b}, ios: true, ios2: {}}
    - {i: 1.5, i32: 1.5, i64: 1.5, ios: 1.5, date: 1, odd: 1, l: [null, 1]}
    - {i32: 3000000000, f: 1.0e+300, i: 1.0e+30}
    - {i: 2.0, ios: 3.0}
    - {date: [], ios2: b}
    - {any: {a: 1, b: {c: 1}, d: [{e: 1}]}, o: {a: 1}}
    - {none: {a: 1}}
    - {s: null, m: {a: null}, ios: null, unknown: 1, l: [a]}
    - 3
- name: bounds
  spec:
    type: object
    minProperties: 1
    maxProperties: 4
    properties:
      s: {type: string, minLength: 2, maxLength: 3, pattern: '^[a-zé]+$'}
      one: {type: string, maxLength: 1}
      i: {type: integer, minimum: 1, maximum: 10, multipleOf: 2}
      big: {type: integer, minimum: -100000000, maximum: 100000000}
      x: {type: number, minimum: 0.5, maximum: 2.5, exclusiveMinimum: true, exclusiveMaximum: true}
      step: {type: number, multipleOf: 0.1}
      bigf: {type: number, maximum: 100000000}
      l: {type: array, minItems: 1, maxItems: 1, items: {type: integer}}
      e: {type: string, enum: [a, b]}
      en: {type: integer, enum: [1, 2]}
      eo: {type: object, x-kubernetes-preserve-unknown-fields: true, enum: [{a: 1}]}
      nul: {type: array, items: {type: string, nullable: true, enum: [a]}}
      m: {type: object, maxProperties: 1, required: [z], additionalProperties: {type: string}}
  create:
    - {}
    - {s: ééé, i: 2, x: 1, step: 0.3}
    - {s: a, i: 0, x: 0.5, l: []}
    - {s: ABCD, i: 11, x: 2.5, l: [1, a]}
    - {s: AB, x: 3, step: 0.25, one: ab}
    - {big: 200000000, bigf: 200000000.5, x: 0}
    - {e: c, en: 3, eo: {a: 2}, nul: [null]}
    - {m: {a: 1, b: c}}
    - {s: a, i: 2, x: 1, e: a, en: 1}
- name: patterns
  spec:
    type: object
    properties:
      digit: {type: string, pattern: '^\d\w\s\b'}
      brace: {type: string, pattern: '^a{,2}{b}$'}
      class: {type: string, pattern: '^[\w-.[&&~~]+$'}
      quote: {type: string, pattern: '^\Q.*\E\<\_\/$'}
      posix: {type: string, pattern: '(?i)^[[:alpha:]]\pL\x60\z'}
  create:
    - {digit: 1a b, brace: 'a{,2}{b}', class: 'a-.[&~', quote: '.*<_/', posix: 'Aé`'}
    - {digit: ١a b, brace: aa, class: é, quote: 'aa<_/', posix: 'éé`'}
- name: formats
  spec:
    type: object
    properties:
      date: {type: array, items: {type: string, format: date}}
      time: {type: array, items: {type: string, format: date-time}}
      duration: {type: array, items: {type: string, format: duration}}
      uri: {type: array, items: {type: string, format: uri}}
      email: {type: array, items: {type: string, format: email}}
      hostname: {type: array, items: {type: string, format: hostname}}
      ipv4: {type: array, items: {type: string, format: ipv4}}
      ipv6: {type: array, items: {type: string, format: ipv6}}
      cidr: {type: array, items: {type: string, format: cidr}}
      mac: {type: array, items: {type: string, format: mac}}
      uuid: {type: array, items: {type: string, format: uuid}}
      uuid4: {type: array, items: {type: string, format: uuid4}}
      byte: {type: array, items: {type: string, format: byte}}
      isbn: {type: array, items: {type: string, format: isbn}}
      card: {type: array, items: {type: string, format: creditcard}}
      ssn: {type: array, items: {type: string, format: ssn}}
      hex: {type: array, items: {type: string, format: hexcolor}}
      rgb: {type: array, items: {type: string, format: rgbcolor}}
      bson: {type: array, items: {type: string, format: bsonobjectid}}
      short: {type: array, items: {type: string, format: k8s-short-name}}
      long: {type: array, items: {type: string, format: k8s-long-name}}
  create:
    - date: ['2024-02-29', '2023-02-29', '2024-1-1', '']
      time: ['2024-01-01T00:00:00Z', '2024-01-01t10:00:00.123+01:00', '2024-01-01T24:00:00Z', '2024-01-01T00:00:00',
        '2024-01-01', '2024-01-01T00:00:60Z', '2024-01-01T00:00:00,5Z', '']
      duration: [1h30m, -1.5s, '0', 3 days, 1w, 5 parsecs, '5', x 2 hours y, P1D, 1µs, 2 minutes, '']
    - uri: ['https://a.b/c?d#e', /path, path, 'mailto:a@b', 'http://a b/', 'http://a:x/', '/%zz', '*', '://a', 'http://[::1]:80', '']
      email: [a@b, A <a@b.c>, a, a@, a b@c, '"a b"@c', a..b@c, '']
      hostname: [a, a.bc, a.b, a-b, ab-c, ab-c.de, -a, a_b.cd, a.bc., a.b1, 1.2.3.4, a.b-c, é.fr, '']
    - ipv4: [1.2.3.4, 01.2.3.4, 1.2.3, 256.1.1.1, '::1', '::ffff:1.2.3.4']
      ipv6: ['::1', 1.2.3.4, '::ffff:1.2.3.4', 'fe80::1%eth0', '00001::']
      cidr: [1.2.3.4/8, 01.2.3.0/24, 1.2.3.4/33, '::/0', 1.2.3.4, 1.2.3.0/024]
      mac: ['00:11:22:33:44:55', 00-11-22-33-44-55, 0011.2233.4455, '00:11:22:33:44', '001122334455']
    - uuid: [123e4567-e89b-12d3-a456-426614174000, 123E4567E89B12D3A456426614174000, 123e4567]
      uuid4: [123e4567-e89b-42d3-a456-426614174000, 123e4567-e89b-12d3-a456-426614174000]
      byte: [YQ==, YQ, '', a-_b, "YQ==\n"]
      isbn: [0-306-40615-2, 978-0-306-40615-7, 0-306-40615-3]
      card: [4111 1111 1111 1111, 4111 1111 1111 1112]
      ssn: [111-11-1111, '111111111']
      hex: ['#fff', ffffff, '#ffff']
      rgb: ['rgb(0, 128,255)', 'rgb(0,0,256)']
      bson: [507f1f77bcf86cd799439011, 507f]
      short: [a-1, 1a, A, a.b]
      long: [a.b, a..b]
- name: junctors
  spec:
    type: object
    properties:
      one:
        type: object
        properties: {a: {type: string}, b: {type: string}}
        oneOf: [{required: [a]}, {required: [b]}]
      any: {type: string, anyOf: [{pattern: ^a}, {format: ipv4}, {maxLength: 1}]}
      all: {type: integer, allOf: [{minimum: 5}, {multipleOf: 2}]}
      not: {type: string, not: {enum: [x]}}
      best:
        type: object
        properties: {a: {type: string}, b: {type: string}}
        anyOf: [{required: [c]}, {properties: {a: {minLength: 1}, b: {minLength: 5}}}]
  create:
    - {one: {a: a}, any: b, all: 6, not: z}
    - {one: {}, any: bb, all: 3, not: x}
    - {one: {a: a, b: b}, all: 7, best: {a: a, b: b}}
- name: defaults
  spec:
    type: object
    default: {}
    properties:
      a: {type: string, default: x}
      nullable: {type: string, nullable: true, default: x}
      o: {type: object, default: {}, properties: {b: {type: integer, default: 1}}}
      l: {type: array, items: {type: object, default: {c: 5}, properties: {c: {type: integer, default: 2}}}}
      m: {type: object, additionalProperties: {type: string, default: d}}
      keep:
        type: object
        x-kubernetes-preserve-unknown-fields: true
        properties: {known: {type: object, properties: {k: {type: string}}}}
      keeplist: {type: array, x-kubernetes-preserve-unknown-fields: true, items: {type: object}}
  create:
    - null
    - {a: null, nullable: null, o: {b: null}, l: [null, {}], m: {k: null}}
    - {keep: {z: {a: null}, known: {k: a, u: 1}}, keeplist: [{a: 1}], l: [{u: 1}], zz: 1, aa: 1}
- name: lists
  spec:
    type: object
    properties:
      set: {type: array, x-kubernetes-list-type: set, items: {x-kubernetes-int-or-string: true}}
      objects:
        type: array
        x-kubernetes-list-type: set
        items: {type: object, x-kubernetes-map-type: atomic, x-kubernetes-preserve-unknown-fields: true}
      maps:
        type: object
        additionalProperties:
          type: array
          x-kubernetes-list-type: map
          x-kubernetes-list-map-keys: [port, name]
          items: {type: object, required: [name, port], properties: {name: {type: string}, port: {type: integer}}}
  create:
    - {set: [1, '1', 1, 1, a, a], objects: [{a: 1, b: 2}, {b: 2, a: 1}]}
    - {maps: {k: [{name: a, port: 1}, {name: a, port: 2}, {name: a, port: 1}, {name: a, port: 1}]}}
    - {maps: {k: [{name: a}, {name: a}]}}
    - {maps: {k: [1, {name: a, port: 1}]}}
  update:
    - [{set: [1, 1]}, {set: [2, 2]}]
    - [{set: [1]}, {set: [2, 2]}]
- name: embedded
  spec:
    type: object
    properties:
      free: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
      list:
        type: array
        items: {type: object, x-kubernetes-embedded-resource: true, properties: {spec: {type: object}}}
  create:
    - {free: {apiVersion: v1, kind: Pod, metadata: {name: A_b, odd: 1, labels: {}, creationTimestamp: null}, x: 1}}
    - {list: [{apiVersion: v1, kind: Pod, metadata: {namespace: a, odd: 1}, x: 1}]}
    - {free: {}}
    - {free: {apiVersion: a/b/c, kind: a_b, metadata: {name: a/b, namespace: A, labels: {'a b': c}}}}
    - {free: {apiVersion: '', kind: '', metadata: {finalizers: [plain], generateName: '%'}}}
    - {free: {apiVersion: 1, kind: Pod}}
    - {free: {apiVersion: v1, kind: Pod, metadata: {name: 1}}}
    - {free: {apiVersion: v1, kind: Pod, metadata: null}}
- name: rules
  spec:
    type: object
    x-kubernetes-validations:
      - {rule: '!has(self.min) || self.min <= self.max'}
      - {rule: '!has(self.a)', message: ' no a ', reason: FieldValueForbidden, fieldPath: .a}
      - {rule: '!has(self.b)', reason: FieldValueRequired, fieldPath: ".m['x.y']"}
      - {rule: '!has(self.c)', reason: FieldValueDuplicate}
      - {rule: '!has(self.d)', messageExpression: '"d is " + self.d', message: fallback}
      - {rule: '!has(self.x__dash__y) || self.x__dash__y != self.__namespace__'}
    properties:
      min: {type: integer}
      max: {type: integer}
      a: {type: string}
      b: {type: string}
      c: {type: string}
      d: {type: string, maxLength: 10}
      x-y: {type: string, maxLength: 10}
      namespace: {type: string, maxLength: 10}
      s: {type: string, nullable: true, x-kubernetes-validations: [{rule: self == 'ok'}]}
      i: {type: integer, x-kubernetes-validations: [{rule: 10 / self > 1}, {rule: self < 9, reason: FieldValueDuplicate}]}
      num: {type: number, x-kubernetes-validations: [{rule: self + 0.5 < 2.0}]}
      ios: {x-kubernetes-int-or-string: true, x-kubernetes-validations: [{rule: self > 1}]}
      wait: {type: string, format: duration, x-kubernetes-validations: [{rule: self < duration('1h')}]}
      at: {type: string, format: date-time, x-kubernetes-validations: [{rule: self.getFullYear() > 2000}]}
      m: {type: object, additionalProperties: {type: boolean, x-kubernetes-validations: [{rule: self}]}}
      sets:
        type: array
        maxItems: 2
        x-kubernetes-validations: [{rule: 'self[0] == self[1]'}]
        items: {type: array, maxItems: 5, x-kubernetes-list-type: set, items: {type: integer}}
  create:
    - {min: 1, max: 2, s: null, num: 1, wait: 5m, at: '2024-01-01T00:00:00Z', sets: [[1, 2], [2, 1]]}
    - {min: 3, max: 2, a: a, b: b, c: c, d: d, x-y: a, namespace: a}
    - {min: 3, d: "a\nb", s: bad, i: 0, num: 2, ios: a, wait: 2h, at: '1999-01-01T00:00:00Z', m: {k: false}}
    - {i: 9, ios: 1, sets: [[1], [2]]}
    - {a: 1}
- name: root
  root:
    type: object
    required: [spec]
    x-kubernetes-validations: [{rule: "self.metadata.name.startsWith('b') && self.kind != ''"}]
    properties:
      metadata: {type: object, properties: {name: {type: string, pattern: ^b}}}
      spec: {type: object}
  create: [{}, null]
- name: ratcheting
  spec:
    type: object
    properties:
      other: {type: string}
      s: {type: string, maxLength: 1}
      o: {type: object, required: [r], properties: {r: {type: string}, x: {type: string}}}
      atomic: {type: array, items: {type: string, minLength: 2}}
      keyed:
        type: array
        maxItems: 10
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [k]
        items:
          type: object
          required: [k]
          properties:
            k: {type: string}
            v: {type: integer, maximum: 5, x-kubernetes-validations: [{rule: self >= oldSelf, message: must not shrink}]}
      rule: {type: string, x-kubernetes-validations: [{rule: self == 'ok'}]}
      rules: {type: array, maxItems: 10, items: {type: integer, x-kubernetes-validations: [{rule: self > 0}]}}
      always: {type: integer, x-kubernetes-validations: [{rule: self > oldSelf}]}
      optional:
        type: integer
        x-kubernetes-validations: [{rule: 'oldSelf.hasValue() || self == 0', optionalOldSelf: true}]
  create: [{always: 1, optional: 1}]
  update:
    - [{s: abc, o: {x: a}, atomic: [a], rule: bad, rules: [0]}, {s: abc, o: {x: a}, atomic: [a], rule: bad, rules: [0], other: a}]
    - [{s: abc, o: {x: a}, atomic: [a]}, {s: abd, o: {x: b}, atomic: [a, bb]}]
    - [{rule: bad, rules: [0]}, {rule: worse, rules: [0, 1]}]
    - [{keyed: [{k: a, v: 9}, {k: b, v: 3}]}, {keyed: [{k: b, v: 2}, {k: a, v: 9}, {k: c, v: 9}]}]
    - [{always: 1, optional: 1}, {always: 1, optional: 2, other: a}]
    - [{}, {always: 1, optional: 2}]
- name: status
  root:
    type: object
    properties:
      spec: {type: object, properties: {s: {type: string, maxLength: 1}}}
      status:
        type: object
        properties:
          phase: {type: string, enum: [A]}
          count: {type: integer, minimum: 0, x-kubernetes-validations: [{rule: self != 7}]}
          one: {type: string, not: {enum: [x]}}
  update:
    - [{s: abc}, {s: abc}, {phase: A}]
    - [{s: abc}, {s: abc}, {phase: B, count: -1, one: x}]
    - [{s: abc}, {s: abc}, {count: 7}]
    - [{s: abc}, {s: abc}, 3]
