//go:build !noazure

package cloudstore

import (
	"errors"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	_ "gocloud.dev/blob/azureblob" // azblob://
)

func init() {
	statusReaders = append(statusReaders, func(err error) int {
		if response, ok := errors.AsType[*azcore.ResponseError](err); ok {
			return response.StatusCode
		}
		return 0
	})
}
