// Package nodename words a node for errors, problems and logs. They avoid NodeID.String, whose
// result "n2" looks like a name, and may even be the name of another member.
package nodename

import (
	"fmt"

	"github.com/stelelog/stele/storage"
)

// Or returns name, or the words "node 2" with the node's ID if name is empty.
func Or(name string, node storage.NodeID) string {
	if name != "" {
		return name
	}
	return fmt.Sprintf("node %d", node)
}
