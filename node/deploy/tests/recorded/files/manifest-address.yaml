apiVersion: apps/v1
kind: Deployment
metadata: {name: dns}
spec:
  selector: {matchLabels: {app: dns}}
  template:
    metadata: {labels: {app: dns}}
    spec:
      nodeSelector: {rack: a}
      containers: [{name: dns, image: "dns:1"}]
---
apiVersion: v1
kind: Service
metadata: {name: dns}
spec: {type: LoadBalancer, loadBalancerIP: 192.168.1.53, selector: {app: dns}, ports: [{port: 53}]}
