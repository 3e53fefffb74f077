package groupstate

import "github.com/stelelog/stele/internal/reserved"

// SystemTopic is the name of the topic whose partitions hold groups and transactions.
const SystemTopic = reserved.Coordinators

// SystemPartitions is the number of partitions of SystemTopic.
const SystemPartitions = reserved.CoordinatorPartitions
