# Runs this example on Kubernetes as a fleet, whose disks go with their pods; see docs/fleet.md.
# Prefer the StatefulSet in kubernetes.yaml if the disks can stay, and apply only one of the two.
# Build an image from the Dockerfile beside this file, and put its name below. Then:
#
#   echo "@members $(openssl rand -base64 32)" > keyring
#   openssl rand -base64 32 > token
#   kubectl create secret generic stele --from-file=keyring --from-file=token
#   kubectl apply -f archive.yaml -f deployment.yaml
#
# On the first day, no pod gets ready until you run these. Repeat the second after losing every disk:
#
#   kubectl exec deploy/stele -- cluster archive init -store /archive -cluster example
#   kubectl exec deploy/stele -- cluster init -http localhost:8100 -api-token-file /etc/stele/token
#
# Provide two machines more than there are replicas, so five: one for the new pod of a rollout,
# and one for a deleted pod that is still handing over. With four, a rollback can stay Pending.
#
# A certificate must contain its node's name, and these pods get random ones. So they prove a
# secret, which encrypts nothing: keep the pod network private, or let it encrypt. Workers connect
# to stele:7100. Give each user a line in the keyring, and one in the rules; see docs/security.md.
#
# For a program built on package topic/service, replace `cluster node` with its name and
# `-serve :8080`, add that port to stele-http, and run the first day's steps with `stele`.
#
# Scaling down obeys neither the probes nor the disruption budget. Remove one pod at a time,
# wait until it is gone, and keep three.
#
# Rolling back: do not delete pods that crash, because their disks may hold a majority. First
# restart the old image in place, and undo the rollout once `stele health` lists nothing offline:
#
#   kubectl set image pods -l app=stele stele=OLD
#   kubectl rollout undo deploy/stele
#
# An undo alone deletes one disk at once, and hangs once a majority crash-loops. The first command
# still helps then; see "Rolling back" in docs/fleet.md.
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
  publishNotReadyAddresses: true # without a quorum no pod is ready, and operators need one most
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
  maxUnavailable: 1 # a drain evicts the next pod only once the last one's replacement is in sync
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
    # One new pod at a time, and no old one goes before it is in sync.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  minReadySeconds: 60 # time for a bad release to crash before it replaces a pod
  progressDeadlineSeconds: 7200 # longer than copying one volume, because tools roll back on it
  selector:
    matchLabels: {app: stele}
  template:
    metadata:
      labels: {app: stele}
    spec:
      # A deleted pod hands over its replicas for at most -stop-wait, which suits a full volume.
      # This period is a minute longer.
      terminationGracePeriodSeconds: 3660
      enableServiceLinks: false # a service reads its flags from variables that start with STELE_
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity: # a terminating pod keeps its machine too
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: stele}
      containers:
        - name: stele
          image: stele-cluster:1.0.0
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
            - name: DOMAIN # of the Kubernetes cluster
              value: cluster.local
            - name: GOMEMLIMIT # a little below the limit
              value: 1800MiB
          # The file /data/hold keeps the node stopped and its pod alive, for a forced recovery.
          command:
            - sh
            - -c
            - |
              while [ -e /data/hold ]; do sleep 1; done
              case $IP in *:*) IP="[$IP]" ;; esac
              api=stele-api.$NAMESPACE
              app=stele-http.$NAMESPACE
              exec cluster node -join "stele.$NAMESPACE.svc.$DOMAIN:7100" -name "$POD" -listen "$IP:7100" -dir /data/stele \
                -disposable -stop-delay 5s -stop-wait 1h -memory-percent 50 -archive /archive -restore-archive auto \
                -http :8100 -http-hosts "$api,$api.svc,$api.svc.$DOMAIN,$app,$app.svc,$app.svc.$DOMAIN" \
                -keyring-file /etc/stele/keyring -api-token-file /etc/stele/token -rules-file /etc/stele/rules \
                -audit -delete-grace 72h
          ports:
            - {name: peers, containerPort: 7100}
            - {name: http, containerPort: 8100}
          # This probe paces rollouts and drains, and must never give up. Its delay lets the pod that was
          # deleted last get its signal first. If you add a preStop hook, add its time to the delay.
          startupProbe:
            httpGet: {path: /in-sync, port: http}
            initialDelaySeconds: 10
            periodSeconds: 2
            failureThreshold: 1000000
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
          # There is no liveness probe: the process exits when its node has failed.
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: archive, mountPath: /archive}
            - {name: credentials, mountPath: /etc/stele, readOnly: true}
      volumes:
        # Not an emptyDir: the kubelet evicts a pod that fills one, and all replicas fill together.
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
