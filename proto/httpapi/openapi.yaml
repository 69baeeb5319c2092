# These are the parts of the OpenAPI file that the proto files don't have. The generator reads them for the first file that it loads.
openapiOptions:
  file:
    - file: muster/v1/meta.proto
      option:
        info:
          title: muster
          version: v1
          description: >-
            JSON over HTTP, as "muster ui" serves it. A watch responds with one JSON object on each line.
            The query names may omit "filter.", and an unknown field is an error.
        securityDefinitions:
          security:
            bearer:
              type: TYPE_API_KEY
              in: IN_HEADER
              name: Authorization
              description: '"Bearer TOKEN", with a token from "muster token create --api".'
        security:
          - securityRequirement:
              bearer: {}
  # Two paths must not differ only in the name of a parameter, as /checks/{name} and /checks/{check.meta.name} would.
  field:
    - field: muster.v1.ObjectMeta.name
      option:
        fieldConfiguration: {pathParamName: name}
