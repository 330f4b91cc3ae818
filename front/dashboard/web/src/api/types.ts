// The parts of Kubernetes objects that the dashboard reads.

export type Labels = Record<string, string>;
export type Quantities = Partial<Record<string, string>>;

export interface Ref {
  apiVersion: string;
  kind: string;
  namespace?: string;
  name: string;
}

export interface Metadata {
  name: string;
  namespace?: string;
  uid: string;
  resourceVersion: string;
  generation?: number;
  creationTimestamp?: string;
  deletionTimestamp?: string;
  labels?: Labels;
  annotations?: Labels;
  finalizers?: string[];
  ownerReferences?: (Ref & { uid: string; controller?: boolean })[];
  managedFields?: unknown;
}

export interface Condition {
  type: string;
  status: string;
  reason?: string;
  message?: string;
  lastTransitionTime?: string;
}

export interface KubeObject<Spec = unknown, Status = unknown> {
  apiVersion: string;
  kind: string;
  metadata: Metadata;
  spec: Spec;
  status?: Status;
}

export interface LabelSelector {
  matchLabels?: Labels;
  matchExpressions?: { key: string; operator: string; values?: string[] }[];
}

export interface Container {
  name: string;
  image?: string;
  env?: { name: string }[];
  restartPolicy?: string;
  ports?: { containerPort: number; protocol?: string }[];
  resources?: { requests?: Quantities; limits?: Quantities };
}

interface ContainerState {
  running?: { startedAt?: string };
  waiting?: { reason?: string };
  terminated?: { reason?: string; exitCode: number };
}

export interface ContainerStatus {
  name: string;
  ready: boolean;
  restartCount: number;
  state?: ContainerState;
}

export interface PodSpec {
  nodeName?: string;
  serviceAccountName?: string;
  containers: Container[];
  initContainers?: Container[];
  ephemeralContainers?: Container[];
  resources?: { requests?: Quantities };
  overhead?: Quantities;
  volumes?: {
    emptyDir?: object;
    hostPath?: object;
    ephemeral?: object;
    persistentVolumeClaim?: { claimName: string };
  }[];
}

export type Pod = KubeObject<
  PodSpec,
  {
    phase?: string;
    reason?: string;
    podIP?: string;
    qosClass?: string;
    conditions?: Condition[];
    containerStatuses?: ContainerStatus[];
    initContainerStatuses?: ContainerStatus[];
  }
>;

export interface PodTemplate {
  metadata?: { labels?: Labels; annotations?: Labels };
  spec: PodSpec;
}

export type Workload = KubeObject<
  {
    replicas?: number;
    paused?: boolean;
    strategy?: { type?: string };
    updateStrategy?: { type?: string };
    selector?: LabelSelector;
    template: PodTemplate;
  },
  {
    observedGeneration?: number;
    replicas?: number;
    readyReplicas?: number;
    updatedReplicas?: number;
    desiredNumberScheduled?: number;
    numberReady?: number;
    updatedNumberScheduled?: number;
  }
>;

export type Job = KubeObject<{ suspend?: boolean; template: PodTemplate }, { conditions?: Condition[] }>;

export type CronJob = KubeObject<
  {
    schedule: string;
    timeZone?: string;
    suspend?: boolean;
    concurrencyPolicy?: string;
    jobTemplate: { metadata?: PodTemplate["metadata"]; spec: Job["spec"] };
  },
  { active?: Ref[]; lastScheduleTime?: string; lastSuccessfulTime?: string }
>;

export type Claim = KubeObject<
  { accessModes?: string[]; storageClassName?: string; volumeName?: string; resources?: { requests?: Quantities } },
  { phase?: string; capacity?: Quantities }
>;

export type Volume = KubeObject<{ claimRef?: Partial<Ref>; local?: object; nodeAffinity?: object; hostPath?: object }>;

export type KubeNode = KubeObject<
  { unschedulable?: boolean; podCIDR?: string; taints?: { key: string; value?: string; effect: string }[] } | undefined,
  {
    allocatable?: Quantities;
    conditions?: Condition[];
    addresses?: { type: string; address: string }[];
    nodeInfo?: Partial<Record<string, string>>;
  }
>;

interface LoadBalancerStatus {
  loadBalancer?: { ingress?: { ip?: string; hostname?: string }[] };
}

export type Service = KubeObject<
  {
    type?: string;
    clusterIP?: string;
    externalName?: string;
    selector?: Labels;
    ports?: { port: number; targetPort?: number | string; nodePort?: number; protocol?: string }[];
  },
  LoadBalancerStatus
>;

interface IngressBackend {
  service?: { name: string };
}

export type Ingress = KubeObject<
  {
    ingressClassName?: string;
    tls?: { hosts?: string[] }[];
    defaultBackend?: IngressBackend;
    rules?: { host?: string; http?: { paths: { path?: string; backend: IngressBackend }[] } }[];
  },
  LoadBalancerStatus
>;

export type HttpRoute = KubeObject<{
  hostnames?: string[];
  parentRefs?: { kind?: string; namespace?: string; name: string; sectionName?: string; port?: number }[];
  rules?: {
    matches?: { path?: { value?: string } }[];
    backendRefs?: { kind?: string; namespace?: string; name: string }[];
  }[];
}>;

export type Gateway = KubeObject<
  { listeners: { name: string; protocol: string; port: number; hostname?: string }[] },
  { addresses?: { value: string }[] }
>;

export interface KubeEvent {
  metadata: Metadata;
  type?: string;
  reason?: string;
  message?: string;
  count?: number;
  lastTimestamp?: string | null;
  eventTime?: string | null;
  series?: { count?: number; lastObservedTime?: string };
  involvedObject: Partial<Ref>;
}

/** A node or server that did not contribute to a response. */
export interface NodeError {
  /** Empty if the failure is not that of one node. */
  node: string;
  message: string;
}
