package groupstate

// SystemTopic is the name of the topic whose partitions hold groups and transactions.
const SystemTopic = "+coord"

// SystemPartitions is the number of partitions of SystemTopic.
const SystemPartitions = 16
