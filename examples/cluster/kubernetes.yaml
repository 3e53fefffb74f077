# Runs a three-node Stele cluster on Kubernetes, as a StatefulSet. docs/deploy.md explains the settings.
#
# Installing
#
# Build an image from the Dockerfile beside this file, and put its name in `image` below. Use a
# digest, or a tag that never changes. Then run these commands, with your namespace and your
# Kubernetes cluster's domain in the first line. The certificate must contain every name in -http-hosts.
#
#   ns=default domain=cluster.local
#   names() { echo "$1,$1.$ns,$1.$ns.svc,$1.$ns.svc.$domain"; }
#   stele cert init -shared -members $(seq -s, -f stele-%g 0 19) -hosts "$(names stele-api),$(names stele-http)"
#   kubectl create secret generic stele --from-file=certs/members/shared
#   kubectl apply -f archive.yaml -f kubernetes.yaml
#   kubectl exec stele-0 -- stele archive init -store /archive -cluster example
#
# Run the last command only when you first create the cluster. No pod becomes ready before you do.
# "example" is the default cluster name of `stele node`. From then on, the cluster backs itself up
# to the volume in archive.yaml, and restores itself from there if it loses all of its data volumes.
#
# To run your own program built on package topic/service, replace `stele node` below with the
# program's name and `-serve :8080`. Add that port to the Service stele-http, and give
# `stele archive init` your program's cluster name.
#
# Connecting
#
#   - Applications send HTTP requests to the Service stele-http, which routes only to ready pods.
#   - Operators use the Service stele-api, which also routes to pods that are starting or stopping.
#     It serves HTTPS, so pass `-cert-dir certs/operator` to the stele command.
#   - Go clients, such as workers, connect to stele:7100. Create a certificate directory for each
#     user with `stele cert add -clients USER`, and list the user's permissions in the rules below.
#     Never give a client the Secret stele. See docs/security.md.
#
# Nodes pick up changed certificates and rules without a restart. A rollout cannot turn TLS on for
# a cluster that runs without it. To turn TLS on, delete all of the pods at once.
#
# Scaling down
#
# Decommission the pod with the highest ordinal, then lower `replicas`, and then delete that pod's
# volume claim.
#
# Rolling back
#
# Undo the rollout, and then delete the pods that crash. They keep their volumes and restart with
# the old image. The undo alone hangs if most pods crash-loop, because no pod can become ready.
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
  podManagementPolicy: Parallel # the first three pods must all run to create the cluster
  # Older versions of Kubernetes ignore this with Parallel. There, give the startup probe an initial delay of 60 seconds.
  minReadySeconds: 60 # time for a bad release to crash before it reaches the next pod
  selector:
    matchLabels: {app: stele}
  template:
    metadata:
      labels: {app: stele}
    spec:
      # A rollout deletes a pod even if another pod is down. The deleted pod then keeps serving until
      # the others have a majority without it, for at most -stop-wait. Keep this period a minute longer.
      # -stop-delay covers the time in which stele-http still sends requests to a deleted pod.
      terminationGracePeriodSeconds: 86460
      securityContext: # with that of the container, it meets the pod security standard "restricted"
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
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
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: DOMAIN # the DNS domain of the Kubernetes cluster
              value: cluster.local
            - name: GOMEMLIMIT # a little below the memory limit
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
              exec stele node "$@" -name "$POD" -advertise "$POD.$at" -listen :7100 -dir /data/stele \
                -stop-delay 5s -stop-wait 24h -memory-percent 50 -archive /archive -restore-archive auto \
                -http :8100 -http-hosts "$api,$api.svc,$api.svc.$DOMAIN,$app,$app.svc,$app.svc.$DOMAIN" \
                -cert-dir /etc/stele -rules-file /etc/stele/rules -audit -delete-grace 72h
          ports:
            - {name: peers, containerPort: 7100}
            - {name: http, containerPort: 8100}
          # A pod is not ready until its startup probe has passed, so rollouts and drains wait for
          # this probe. It must never give up, because copying the pod's data can take a long time.
          startupProbe:
            httpGet: {path: /in-sync, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 1000000
          readinessProbe:
            httpGet: {path: /ready, port: http, scheme: HTTPS}
            periodSeconds: 2
          # There is no liveness probe, because the process exits by itself if its node fails.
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
