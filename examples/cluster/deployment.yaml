# Runs a Stele cluster on Kubernetes as a Deployment, in which each disk is deleted with its pod.
# docs/fleet.md explains the settings. If your disks can outlive their pods, prefer the StatefulSet
# in kubernetes.yaml. Apply only one of the two files.
#
# Installing
#
# Provide two more machines than pods, so five machines for three pods. A rollout needs one for
# the new pod, and one for a deleted pod that is still handing over its data. With four machines,
# a pod can stay Pending during a rollback.
#
# Build an image from the Dockerfile beside this file, and put its name in `image` below. Then run:
#
#   echo "@members $(openssl rand -base64 32)" > keyring
#   openssl rand -base64 32 > token
#   kubectl create secret generic stele --from-file=keyring --from-file=token
#   kubectl apply -f archive.yaml -f deployment.yaml
#
# No pod becomes ready until you create the archive and the cluster. "example" is the default cluster
# name of `stele node`. Run these commands once. If you ever lose every disk, repeat only the second.
#
#   kubectl exec deploy/stele -- stele archive init -store /archive -cluster example
#   kubectl exec deploy/stele -- stele init -http localhost:8100 -api-token-file /etc/stele/token
#
# To run your own program built on package topic/service, replace `stele node` below with the
# program's name and `-serve :8080`. Add that port to the Service stele-http, and give
# `stele archive init` your program's cluster name.
#
# Connecting
#
# The nodes authenticate with a shared secret instead of TLS, because a certificate must contain its
# node's name and these pods get random names. The secret also encrypts their traffic.
#
# Go clients, such as workers, connect to stele:7100. Add a line for each user to the keyring and
# to the rules below. See docs/security.md.
#
# Scaling down
#
# Kubernetes ignores the probes and the disruption budget when it scales down. Remove one pod at
# a time, wait until that pod is gone, and keep at least three pods.
#
# Rolling back
#
# Do not delete pods that crash, because their disks may hold most of a partition's replicas. First
# restart the pods with the old image. Undo the rollout once `stele health` lists nothing as offline:
#
#   kubectl set image pods -l app=stele stele=OLD
#   kubectl rollout undo deploy/stele
#
# An undo without the first command deletes one disk immediately, and hangs if most pods crash-loop.
# You can still run the first command then. See "Rolling back" in docs/fleet.md.
#
# Without the first command, Kubernetes can delete the disks of a majority in these cases:
#
#   - The most recently deleted old pod runs out of grace period before its replicas are copied. Its disk and the
#     disk that the undo deletes can hold two of three replicas. While a rollout hangs, even a long grace period
#     runs out.
#   - The fleet has one node, and the new pod crashes. The new pod has one of the two votes. Similarly, a topic
#     with one or two replicas cannot spare any disk.
#   - You change the pod template again while the rollout hangs, for example to deploy a fix. Each change deletes
#     another unready pod. When the cluster has no majority, the pods of the good release are unready too.
apiVersion: v1
kind: ConfigMap
metadata:
  name: stele-rules
data:
  rules: |
    # users   names   operations
    token     *       all,manage
    # mailer  queue:emails/sender  read
---
apiVersion: v1
kind: Service
metadata:
  name: stele
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other before they are ready
  selector: {app: stele}
  ports:
    - {name: peers, port: 7100}
---
apiVersion: v1
kind: Service
metadata:
  name: stele-api
spec:
  publishNotReadyAddresses: true # operators must reach the pods during an outage, when none is ready
  selector: {app: stele}
  ports:
    - {name: http, port: 8100}
---
apiVersion: v1
kind: Service
metadata:
  name: stele-http
spec:
  selector: {app: stele}
  ports:
    - {name: http, port: 8100}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: stele
spec:
  maxUnavailable: 1 # a drain evicts the next pod only after the previous pod's replacement is in sync
  selector:
    matchLabels: {app: stele}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: stele
spec:
  replicas: 3
  strategy:
    # Add one new pod at a time, and delete an old pod only after the new pod is in sync.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  minReadySeconds: 60 # time for a bad release to crash before it replaces a pod
  progressDeadlineSeconds: 7200 # must cover copying one volume, because deploy tools roll back after it
  selector:
    matchLabels: {app: stele}
  template:
    metadata:
      labels: {app: stele}
    spec:
      # A deleted pod hands over its replicas for at most -stop-wait, which is enough for a full volume.
      # Keep this period a minute longer.
      terminationGracePeriodSeconds: 3660
      enableServiceLinks: false # topic/service takes variables that start with STELE_ for flags
      securityContext: # with that of the container, it meets the pod security standard "restricted"
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity: # a terminating pod still occupies its machine
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: stele}
      containers:
        - name: stele
          image: stele-cluster:1.0.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN # the DNS domain of the Kubernetes cluster
              value: cluster.local
            - name: GOMEMLIMIT # a little below the memory limit
              value: 1800MiB
          # While /data/hold exists, the pod runs without starting its node. A forced recovery needs that.
          command:
            - sh
            - -c
            - |
              while [ -e /data/hold ]; do sleep 1; done
              case $IP in *:*) IP="[$IP]" ;; esac
              api=stele-api.$NAMESPACE
              app=stele-http.$NAMESPACE
              exec stele node -join "stele.$NAMESPACE.svc.$DOMAIN:7100" -name "$POD" -listen "$IP:7100" -dir /data/stele \
                -disposable -stop-delay 5s -stop-wait 1h -memory-percent 50 -archive /archive -restore-archive auto \
                -http :8100 -http-hosts "$api,$api.svc,$api.svc.$DOMAIN,$app,$app.svc,$app.svc.$DOMAIN" \
                -keyring-file /etc/stele/keyring -api-token-file /etc/stele/token -rules-file /etc/stele/rules \
                -audit -delete-grace 72h
          ports:
            - {name: peers, containerPort: 7100}
            - {name: http, containerPort: 8100}
          # Rollouts and drains wait for this probe, so it must never give up. The initial delay lets the
          # previously deleted pod receive SIGTERM first. If you add a preStop hook, add its time to the delay.
          startupProbe:
            httpGet: {path: /in-sync, port: http}
            initialDelaySeconds: 10
            periodSeconds: 2
            failureThreshold: 1000000
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
          # There is no liveness probe, because the process exits by itself if its node fails.
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: archive, mountPath: /archive}
            - {name: credentials, mountPath: /etc/stele, readOnly: true}
      volumes:
        # Do not use an emptyDir. The kubelet evicts a pod whose emptyDir is full, and all pods fill up together.
        - name: data
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                resources:
                  requests: {storage: 100Gi}
        - name: archive
          persistentVolumeClaim: {claimName: stele-archive}
        - name: credentials
          projected:
            sources:
              - secret: {name: stele}
              - configMap: {name: stele-rules}
