# Puts every node of a cluster into the VPN of a token: docs/how-to/forward-a-port.md
apiVersion: v1
kind: ConfigMap
metadata: {name: kairos-vpn, namespace: kube-system}
data:
  member.yaml: |
    #cloud-config
    p2p:
      role: none                  # these machines have their Kubernetes
      dns: false
      transport: {port: 7374}     # ports and interface of its own: an agent may run on the same machine
      vpn: {interface: kairos1, port: 0}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kairos-vpn, namespace: kube-system}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: kairos-vpn}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kairos-vpn}
    spec:
      hostNetwork: true
      automountServiceAccountToken: false
      enableServiceLinks: false
      tolerations: [{operator: Exists}]
      containers:
        - name: vpn
          image: KAIROS_IMAGE
          command: [kairos, start, --config=/etc/kairos/kairos.yaml, --config=/etc/kairos/member.yaml]
          securityContext: {privileged: true}   # for /dev/net/tun, the interface and its settings in /proc/sys
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/kairos, readOnly: true}
            - {name: state, mountPath: /var/lib/kairos}
      volumes:
        - name: config
          projected:
            defaultMode: 0400
            sources: [{secret: {name: kairos-vpn}}, {configMap: {name: kairos-vpn}}]
        - name: state   # the node's identity, and so its address
          hostPath: {path: /var/lib/kairos-vpn, type: DirectoryOrCreate}
