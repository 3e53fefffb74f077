package startup

import (
	"fmt"

	"github.com/stelelog/stele/metastore"
)

// MaxVersions describes the values that may cap the cluster version, with the remedy for a lower one.
var MaxVersions = fmt.Sprintf("%d to %d, or 0 for the newest; to upgrade a cluster that is held at a lower version, "+
	"first raise this setting on all its members while they run release 0.12.0", metastore.OldestVersion, metastore.NewestVersion)
