package server

import (
	"bytes"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// recordsOf returns the records in the body of a request to produce, and whether they may have keys.
func (in produceIn) recordsOf(body []byte) (records []stele.Record, keyed bool, _ error) {
	if err := api.Input(in.Input).Check(in.Separator); err != nil {
		return nil, false, badRequest("%v", err)
	}
	if api.Input(in.Input) != api.InputJSON {
		return linesOf(body, in.Separator), in.Separator != "", nil
	}

	number := 0
	for line := range bytes.Lines(body) {
		number++
		if api.IsBlank(line) {
			continue
		}

		record, err := api.ParseRecord(line)
		if err != nil {
			return nil, false, badRequest("line %d is no record: %v; no line was appended", number, err)
		}
		records = append(records, record)
		keyed = keyed || record.Key != nil
	}
	return records, keyed, nil
}
