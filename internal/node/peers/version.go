package peers

import (
	"errors"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// codeUnsupported is the code with which a node rejects a method or a format that it does not know, as one of an older
// release does during an upgrade. The caller gets a *metastore.UnsupportedError.
const codeUnsupported = "unsupported"

// codeOf returns the wire code of an error: "unsupported", or its outcome.
func codeOf(err error) string {
	if e := (*metastore.UnsupportedError)(nil); errors.As(err, &e) {
		return codeUnsupported
	}
	return raftlog.OutcomeOf(err).String()
}
