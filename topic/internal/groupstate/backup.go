package groupstate

// SystemTopic is the name of the topic whose partitions hold groups and transactions.
const SystemTopic = "+coord"

// SystemPartitions is its number of partitions.
const SystemPartitions = 16
