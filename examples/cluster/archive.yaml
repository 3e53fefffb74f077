# The archive of kubernetes.yaml or deployment.yaml. It has a file of its own, so that
# `kubectl delete -f` on one of those keeps the only backup. Deleting this claim deletes the archive.
#
# Give it a class on other hardware, with hard links, where user 1000 of every pod may write.
# Or use a bucket; see docs/archive.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: stele-archive
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 500Gi}
