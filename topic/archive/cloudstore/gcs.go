//go:build !nogcs

package cloudstore

import (
	"errors"

	_ "gocloud.dev/blob/gcsblob" // gs://
	"google.golang.org/api/googleapi"
)

func init() {
	statusReaders = append(statusReaders, func(err error) int {
		if response, ok := errors.AsType[*googleapi.Error](err); ok {
			return response.Code
		}
		return 0
	})
}
