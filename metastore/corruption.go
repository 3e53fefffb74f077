package metastore

import (
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"

	"github.com/stelelog/stele/raftlog"
)

// events returns the listener for Pebble's errors. It uses only their text,
// because formatting them any other way adds a stack trace.
func (d *database) events() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: func(err error) {
			d.log.Error("pebble: background job failed; retrying", zap.String("error", err.Error()))
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			d.fail(corruptionError(info.Path, info.Details))
			select {} // as in Fatalf; a compaction would retry without pause
		},
	}
}

func corruptionError(path string, cause error) error {
	return &raftlog.DamageError{Path: path, Reason: "corrupt metadata database: " + cause.Error()}
}

// openError classifies an error of pebble.Open. Pebble does not mark missing or
// truncated tables as corruption, so those are recognized by their text.
func openError(dir string, err error) error {
	text := err.Error()
	if pebble.IsCorruptionError(err) || strings.Contains(text, "object size mismatch") ||
		strings.Contains(text, "unknown to the objstorage provider") {
		return corruptionError(dir, err)
	}
	return fmt.Errorf("metastore: open %s: %w", dir, err)
}
