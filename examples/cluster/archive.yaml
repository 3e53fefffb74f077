# The volume for the archive, the continuous backup of the cluster in kubernetes.yaml or deployment.yaml.
# Deleting this claim deletes the archive. The claim has its own file so that `kubectl delete -f` on
# either manifest leaves the backup alone.
#
# Choose a storage class on different hardware from the data volumes. It must support hard links, and
# user 1000 of every pod must be able to write to it. To use a bucket instead, see docs/backup.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: stele-archive
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 500Gi}
