package mirrorstate

import (
	"fmt"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/topic/record"
)

// SourceHeader is the key of the header that has the name of a record's source.
const SourceHeader = "stele-mirror-source"

// maxCheckedBytes bounds the decompressed records of a request that checkSourceHeaders reads. A sender stops adding records at 32 MiB,
// and the last one may have 16 MiB.
const maxCheckedBytes = 64 << 20

// checkSourceHeaders returns an error unless each record of some encoded batches has exactly one SourceHeader, with the
// source's name. It decompresses one batch at a time.
func checkSourceHeaders(source string, batches [][]byte) error {
	var it batch.Records
	size := 0
	for _, encoded := range batches {
		b, _, err := batch.Read(encoded)
		if err != nil {
			return err
		}
		if size += b.RecordsSize(); size > maxCheckedBytes {
			return fmt.Errorf("a request has more than %d MiB of records", maxCheckedBytes>>20)
		}
		if b.Kind() != record.KindData { // it has no records to check
			return batch.Corrupt("kind %d", b.Kind())
		}

		for it.Reset(b); it.Next(); {
			if !hasOnlySource(it.Record().Headers, source) {
				return fmt.Errorf("each record must have exactly one header %s, with that name", SourceHeader)
			}
		}
		if err := it.Err(); err != nil {
			return err
		}
	}
	return nil
}

// hasOnlySource rejects a second header too, because some readers take the first of a key and others the last.
func hasOnlySource(headers []record.Header, source string) bool {
	found := false
	for _, h := range headers {
		if h.Key != SourceHeader {
			continue
		}
		if found || string(h.Value) != source {
			return false
		}
		found = true
	}
	return found
}
