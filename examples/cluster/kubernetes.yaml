# Runs this example on Kubernetes. Build an image from the Dockerfile beside this file.
# Put its name below, with a tag that never changes or a digest. The certificate needs
# every name in -http-hosts, so set your namespace and DOMAIN in the first line:
#
#   ns=default domain=cluster.local
#   names() { echo "$1,$1.$ns,$1.$ns.svc,$1.$ns.svc.$domain"; }
#   stele cert init -shared -members $(seq -s, -f stele-%g 0 19) -hosts "$(names stele-api),$(names stele-http)"
#   kubectl create secret generic stele --from-file=certs/members/shared
#   kubectl apply -f archive.yaml -f kubernetes.yaml
#   kubectl exec stele-0 -- cluster archive init -store /archive -cluster example
#
# The last step is for the first day only: until then, no pod gets ready. From then on the
# cluster is archived to the claim in archive.yaml, and restores itself if it loses all of
# its own volumes.
#
# For a program built on package topic/service, replace `cluster node` with its name and
# `-serve :8080`, add that port to stele-http, and run `stele archive init` with its cluster.
#
# Workers connect to stele:7100. Give them a directory from `stele cert add -clients
# USER`, never the Secret stele, and list what they may do in the rules below; see
# docs/security.md. Changes to the certificates and rules need no restart. A cluster that
# runs without TLS cannot turn it on by a rollout: delete all of its pods at once.
#
# Applications use the Service stele-http, which leads only to ready pods. Operators use
# stele-api, which also leads to those that start or stop, over HTTPS with `-cert-dir
# certs/operator`. Before scaling down, decommission the pod with the highest
# ordinal; afterwards, delete its volume claim.
#
# Rolling back: an undo alone hangs once a majority crash-loops, because no pod gets ready.
# So also delete the pods that crash. They keep their volumes, and start with the old image:
#
#   kubectl rollout undo statefulset/stele
#   kubectl delete pod POD...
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
  maxUnavailable: 1
  selector:
    matchLabels: {app: stele}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: stele
spec:
  serviceName: stele
  replicas: 3
  podManagementPolicy: Parallel # the first three pods bootstrap together
  minReadySeconds: 60 # time for a bad release to crash before it reaches the next pod
  selector:
    matchLabels: {app: stele}
  template:
    metadata:
      labels: {app: stele}
    spec:
      # A rollout deletes a pod even if another is down. The node then goes on serving until its
      # stop costs no majority, for at most -stop-wait. This period is a minute longer.
      # -stop-delay covers the time in which stele-http still sends requests to a deleted pod.
      terminationGracePeriodSeconds: 86460
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity:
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
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN # of the Kubernetes cluster
              value: cluster.local
            - name: GOMEMLIMIT # a little below the limit
              value: 1800MiB
          command:
            - sh
            - -c
            - |
              at=stele.$NAMESPACE.svc.$DOMAIN:7100
              case $POD in
              stele-[012]) set -- -peers "stele-0=stele-0.$at,stele-1=stele-1.$at,stele-2=stele-2.$at" ;;
              *) set -- -join "stele-0.$at,stele-1.$at,stele-2.$at" ;;
              esac
              api=stele-api.$NAMESPACE
              app=stele-http.$NAMESPACE
              exec cluster node "$@" -name "$POD" -advertise "$POD.$at" -listen :7100 -dir /data/stele \
                -stop-delay 5s -stop-wait 24h -memory-percent 50 -archive /archive -restore-archive auto \
                -http :8100 -http-hosts "$api,$api.svc,$api.svc.$DOMAIN,$app,$app.svc,$app.svc.$DOMAIN" \
                -cert-dir /etc/stele -rules-file /etc/stele/rules -audit -delete-grace 72h
          ports:
            - {name: peers, containerPort: 7100}
            - {name: http, containerPort: 8100}
          # A pod is not ready until its startup probe has passed, so a rollout or a drain
          # waits here. A copy takes as long as it takes: the probe must never give up.
          startupProbe:
            httpGet: {path: /in-sync, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 1000000
          readinessProbe:
            httpGet: {path: /ready, port: http, scheme: HTTPS}
            periodSeconds: 2
          # There is no liveness probe: the process exits when its node has failed.
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: archive, mountPath: /archive}
            - {name: credentials, mountPath: /etc/stele, readOnly: true}
      volumes:
        - name: archive
          persistentVolumeClaim: {claimName: stele-archive}
        - name: credentials
          projected:
            sources:
              - secret: {name: stele}
              - configMap: {name: stele-rules}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
