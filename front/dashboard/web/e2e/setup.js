// Deploys the application that the tests look at.

import { kubectl, run } from "./cluster.js";

export default function setup() {
  const manifest = (name) => run("kubectl", ["apply", "-n", "shop", "-f", `${import.meta.dirname}/${name}`]);
  manifest("shop.yaml");
  kubectl("wait --for=condition=Established crd/widgets.example.com");
  manifest("widget.yaml");
  for (const name of ["deployment/web", "deployment/api", "statefulset/db"])
    kubectl(`rollout status --timeout=120s ${name}`);
}
