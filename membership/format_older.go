package membership

import (
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// OlderForm converts a request encoded by this build to the encoding of an older cluster
// version. ok is false if that version has no different encoding. It does not modify req.
func OlderForm(version uint64, method string, req []byte) (older []byte, ok bool) {
	if len(req) == 0 {
		return nil, false
	}
	newAsk := method == Method && req[0] == askForm && version < askForm
	newJoin := method == MethodJoin && req[0] == disposableForm && version < since.Disposal
	if !newAsk && !newJoin {
		return nil, false
	}

	older = slices.Clone(req)
	older[0] = formatVersion
	return older, true
}

// decodeError returns the error for a caller whose request cannot be decoded.
func decodeError(method string, err error) error {
	if errors.Is(err, errNewer) {
		return &metastore.UnsupportedError{Call: method, Cause: err}
	}
	return raftlog.Refused(err)
}
